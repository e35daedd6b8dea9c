"""`examples/django_inbox`: its own tests, and its management command as a real process."""

import asyncio
import contextlib
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from pathlib import Path

import pytest

from examples.django_inbox.provider import Provider
from pydrm import Client
from pydrm.testing.ports import Ports
from tests.scenarios.docs.pages import ROOT
from tests.support.example_logs.checked import without_warnings
from tests.support.waiting import PATIENCE_S, until

EXAMPLE = ROOT / "examples" / "django_inbox"
ENVIRONMENT = {
    **{name: value for name, value in os.environ.items() if not name.startswith(("PG", "PYDRM_"))},
    "PYTHONPATH": str(ROOT),
    "PYDRM_LEASE_TTL": "60",
    "PYDRM_STALL_TIMEOUT": "60",
}


def test_the_examples_own_tests_pass() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "--tb=short", "-p", "no:cacheprovider"]

    run = subprocess.run(command, cwd=EXAMPLE, env=ENVIRONMENT, capture_output=True, text=True, check=False)

    assert run.returncode == 0, run.stdout + run.stderr


@pytest.mark.parametrize("reloads", [False, True])
def test_runnode_stores_messages_and_answers_searches(tmp_path: Path, reloads: bool) -> None:
    project = shutil.copytree(EXAMPLE, tmp_path / "project", ignore=shutil.ignore_patterns("*.db"))
    provider = Provider()
    manage = [sys.executable, "manage.py"]
    subprocess.run([*manage, "migrate", "inbox"], cwd=project, env=ENVIRONMENT, capture_output=True, check=True)
    stack = contextlib.ExitStack()
    variables = stack.enter_context(without_warnings("django_inbox"))
    database = sqlite3.connect(project / "inbox.db", timeout=30, isolation_level=None)
    stack.callback(database.close)
    database.execute("insert into inbox_customer values (1, 'ann', 'secret')")
    admin = f"127.0.0.1:{stack.enter_context(Ports()).reserve()}"

    def stored() -> list[int]:
        return [database.execute(f"select count(*) from inbox_{name}").fetchone()[0] for name in ("mail", "event")]

    async def search() -> list[int]:
        return (await asyncio.to_thread(Client(admin).send, "mailbox-1", "invoice", timeout=PATIENCE_S)).reply

    async def scenario() -> None:
        async with provider.serve():
            settings = {"FEED_URL": provider.feed_url, "IMAP_PORT": str(provider.imap_port), "IMAP_POLL": "0.2"}
            settings |= {"PYDRM_CLUSTER": "inbox", "PYDRM_NODE": "a", "PYDRM_DATA_DIR": "var/dev", "PYDRM_ADMIN": admin}
            command = [*manage, "runnode", *["--reload"] * reloads]
            node = await asyncio.create_subprocess_exec(
                *command, cwd=project, env=ENVIRONMENT | variables | settings, start_new_session=True
            )
            try:
                provider.subjects["ann"].append("invoice")
                await until(lambda: stored() == [1, 1])
                assert await search() == [1]
                if reloads:
                    code = project / "inbox" / "node.py"
                    changed = code.read_text().replace('subject.replace("\\0", "")', '"reloaded"')

                    def has_reloaded() -> bool:
                        if provider.connections["feed", "ann"]:
                            code.write_text(changed)  # the reloader misses a change before its first scan
                            return False
                        return True

                    await until(has_reloaded)
                    provider.subjects["ann"].append("invoice")
                    await until(lambda: stored() == [2, 2])
                    assert database.execute("select subject from inbox_mail where uid = 2").fetchone() == ("reloaded",)
                else:
                    node.terminate()
                    assert await asyncio.wait_for(node.wait(), PATIENCE_S) == 0
            finally:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(node.pid, signal.SIGKILL)
                await node.wait()

    with stack:
        asyncio.run(scenario())

    assert provider.overlaps == []
