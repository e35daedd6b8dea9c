"""The callbacks of docs/callbacks.md and docs/batches.md, with a database that fails."""

from __future__ import annotations

import re
import subprocess
import sys
from unittest import mock

import pytest

from tests.docs.pages import ROOT, blocks
from tests.docs.reader import names
from tests.handlers.delivery.feed import JsonFeed
from tests.real_kinds.cluster import with_cluster
from tests.servers import postgres

# Django's settings are global, so this needs its own process.
DJANGO_APP = """
import sys
from unittest import mock

import django
import psycopg
from django.conf import settings
from django.db import models

from pydrm import BlockingMessage, ResourceManager

port, code, options = sys.argv[1:]
database = {"NAME": "postgres", "USER": "postgres", "HOST": "127.0.0.1", "PORT": port, **eval(options)}
if "OPTIONS" in database:
    assert database["OPTIONS"]["pool"]
    database["OPTIONS"]["pool"] = {"min_size": 1}  # the pool backs off after each broken connection
settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.postgresql", **database}})
django.setup()

class Order(models.Model):
    customer = models.TextField()
    data = models.JSONField()

    class Meta:
        app_label = "shop"

Review = Order
analyze = lambda data: {"data": data}
drm = ResourceManager(cluster="docs", node="a")
exec(code)

message = mock.Mock(data={}, resource=mock.Mock(id="ann"))
with psycopg.connect(f"postgresql://postgres@127.0.0.1:{port}/postgres", autocommit=True) as admin:
    admin.execute("create table shop_order (id serial primary key, customer text, data jsonb)")
    for call in [lambda: store(message), lambda: save_reviews([message])] * 2:
        call()
        admin.execute(
            "select pg_terminate_backend(pid, 60000) from pg_stat_activity"
            " where backend_type = 'client backend' and pid <> pg_backend_pid()"
        )
    print(*admin.execute("select count(*) from shop_order").fetchone())
"""


def code_with(text):
    pages = ("docs/callbacks.md", "docs/batches.md")
    return "".join(block.code for block in blocks("python") if block.page in pages and text in block.code)


@pytest.mark.slow
@pytest.mark.parametrize("pooled", [False, True])
def test_django_callbacks_continue_after_the_database_drops_its_connections(tmp_path, pooled):
    advised = re.findall(r'^\| `(".+?)` \|', (ROOT / "docs/django-and-flask.md").read_text(), re.MULTILINE)
    assert advised
    options = "{" + ", ".join(advised if pooled else []) + "}"
    with postgres(tmp_path) as server:
        command = [sys.executable, "-c", DJANGO_APP, str(server.port), code_with(".objects."), options]
        result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert result.stdout == "4\n", result.stderr


@with_cluster
async def test_id_and_count_of_attempts_survive_retries(cluster):
    database = mock.AsyncMock()
    database.upsert.side_effect = [OSError, None, OSError, OSError, OSError, OSError, None]

    def register(drm):
        exec(code_with("def on_quote"), names() | {"drm": drm, "database": database})

    feed = await JsonFeed(cluster, "websocket", register).start(on_message="quotes")
    await feed.send_json({"seq": 1}, {"seq": 2}, {"seq": 3}, wait_s=30)

    ids = [call.args[0]["_id"] for call in database.upsert.call_args_list]
    assert ids == ["r:1"] * 2 + ["r:2"] * 3 + ["r:3"] * 2
    assert feed.drm.status()["messages"]["callback_failures"] == 1
