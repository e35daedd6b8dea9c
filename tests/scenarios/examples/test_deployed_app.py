"""The app that the examples deploy, as a single node. tests/scenarios/platforms runs it on each platform."""

import json
import os
import subprocess
import sys
import urllib.request

import pytest

from pydrm.testing.ports import Ports
from pydrm.testing.witness import Witness
from tests.scenarios.deploy_files.printed import DEPLOY
from tests.support.example_logs.checked import without_warnings
from tests.support.waiting import PATIENCE_S, wait_until


@pytest.mark.slow
def test_web_app_logs_its_join_and_shows_the_holder(tmp_path):
    config, log = tmp_path / "pydrm.toml", tmp_path / "log"
    with Witness(tmp_path) as third_party, Ports() as ports, without_warnings("deploy") as variables:
        config.write_text(
            '[pydrm]\ncluster = "orders"\nnode = "a"\n[[pydrm.resources]]\n'
            f'id = "btc"\nkind = "websocket"\nurl = "{third_party.url}"\non_message = "trades"\n'
        )
        port = ports.reserve()
        command = [sys.executable, "-m", "uvicorn", "web:app", "--port", str(port)]
        environment = os.environ | variables | {"PYDRM_CONFIG": str(config)}
        with log.open("wb") as output, subprocess.Popen(command, cwd=DEPLOY, env=environment, stderr=output) as app:
            try:
                wait_until(lambda: "Uvicorn running" in log.read_text() and third_party.diary().held(), log.read_text)
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/holders", timeout=PATIENCE_S) as response:
                    holders = json.load(response)
            finally:
                app.terminate()

    assert holders == {"btc": "a"}
    assert "joined" in log.read_text()
