"""No example logs a warning on a healthy run. Most are checked by the tests that run them anyway."""

import asyncio
import os
import re
import subprocess
import sys

import aiohttp
import psycopg
import pytest

from examples.linked_accounts.provider import Provider
from pydrm.testing.ports import Ports
from tests.scenarios.docs.pages import ROOT
from tests.support.example_logs.checked import without_warnings
from tests.support.servers import postgres
from tests.support.waiting import PATIENCE_S, until

EXAMPLES = ROOT / "examples"


def test_every_example_is_checked():
    """A test passes an example's name to `without_warnings`, directly or through a helper of test_examples.py."""
    files = [*ROOT.glob("tests/scenarios/examples/test_*.py"), *ROOT.glob("tests/scenarios/acceptance/test_*.py")]
    code = "".join(file.read_text() for file in files)
    calls = re.findall(r"\b(?:without_warnings|printed|printed_while)\((.*)", code)
    checked = set(re.findall(r'"([\w.]+)"', "".join(calls)))
    programs = {path.relative_to(EXAMPLES).parts[0] for path in EXAMPLES.glob("**/[a-z]*.py")}

    # tests/scenarios/sdks/test_logs.py checks each file of that folder, and the shop is a third party without a node.
    assert programs - checked == {"sdks", "shop.py"}


@pytest.mark.parametrize(
    "code",
    [
        "import logging; logging.getLogger('sdk').warning('careful')",
        "import logging; logging.basicConfig(filename='log'); logging.error('careful')",
        "import warnings; warnings.warn('careful')",
    ],
)
def test_warning_is_noticed(tmp_path, code):
    with pytest.raises(AssertionError, match="careful"), without_warnings() as variables:
        subprocess.run([sys.executable, "-c", code], cwd=tmp_path, env=os.environ | variables, check=True)


@pytest.mark.slow
def test_linked_accounts_runs_without_a_warning(tmp_path):
    """Its acceptance test has customers that fail from the start."""
    example = EXAMPLES / "linked_accounts"

    async def try_to_link(http, provider):
        link = {"webhook_url": f"{provider.url}/receivers/1", "webhook_secret": "whsec_" + "0" * 32}
        try:
            async with http.put("/links/1", json=link | {"remote": "u1", "refresh_token": "refresh-1"}):
                return True
        except aiohttp.ClientError:
            return False

    async def use(http, provider):
        async with asyncio.timeout(PATIENCE_S):
            while not await try_to_link(http, provider):  # until the app has started
                await asyncio.sleep(0.1)
        provider.emit(1)
        await until(lambda: provider.webhooks[1] and database.execute("select from events").rowcount)
        await until(lambda: database.execute("select from attempts").rowcount)
        await http.delete("/links/1")

    async def scenario(port, settings):
        command = [sys.executable, "-m", "uvicorn", "app:app", "--app-dir", example, "--port", str(port)]
        session = aiohttp.ClientSession(f"http://127.0.0.1:{port}", raise_for_status=True)
        async with Provider().serve() as provider, session as http:
            environment = os.environ | settings | {"PROVIDER_URL": provider.url}
            app = await asyncio.create_subprocess_exec(*command, cwd=tmp_path, env=environment)
            try:
                await use(http, provider)
            finally:
                app.terminate()
                await app.wait()

    with postgres(tmp_path) as server, Ports() as ports, without_warnings("linked_accounts") as settings:
        settings |= {"PYDRM_CLUSTER": "links", "PYDRM_NODE": "a", "PYDRM_ADMIN": str(ports.reserve())}
        settings |= {"PYDRM_DATA_DIR": "var", "PYDRM_LEASE_TTL": "60", "WEBHOOK_NETWORKS": "127.0.0.0/8"}
        settings["DATABASE_URL"] = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        with psycopg.connect(settings["DATABASE_URL"], autocommit=True) as database:
            database.execute((example / "schema.sql").read_text())
            asyncio.run(scenario(ports.reserve(), settings))
