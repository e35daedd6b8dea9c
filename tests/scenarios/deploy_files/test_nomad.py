"""The Nomad job agrees with the settings in it. No test runs Nomad."""

import os
import re
import subprocess
import sys
import textwrap
import tomllib
from pathlib import Path

import pytest

from tests.scenarios.deploy_files.printed import DEPLOY, header_commands

JOB = DEPLOY / "orders.nomad.hcl"


def find(pattern: str) -> str:
    [found] = re.findall(pattern, JOB.read_text(), re.DOTALL)
    return found


def settings_text() -> str:
    return textwrap.dedent(find(r"<<-TOML\n(.*?) *TOML\n"))


@pytest.mark.costly
def test_settings_are_valid_with_the_printed_certificates(tmp_path: Path) -> None:
    path = {"PATH": f"{Path(sys.executable).parent}:{os.defpath}"}
    subprocess.run(["sh", "-ec", header_commands(JOB)[0]], cwd=tmp_path, env=path, check=True)
    settings = tmp_path / "pydrm.toml"
    settings.write_text(re.sub("/(etc|var/lib)/orders/", f"{tmp_path}/certs/", settings_text()))
    app = find(r'"--app", "(.+?)"')

    subprocess.run(["pydrm", "check", settings, "--app", app], cwd=DEPLOY, env=path, check=True)


def test_job_matches_its_settings() -> None:
    settings = tomllib.loads(settings_text())["pydrm"]
    peers, probes = (find(rf'port "{name}" {{ static = (\d+) }}') for name in ("peers", "probes"))
    service_without_check = find(r'service {\s+name = "([\w-]+)"\s+port = "peers"\s+}')

    assert settings["discover"] == f"{service_without_check}.service.consul:{peers}"
    assert (settings["bind"], settings["probes_bind"]) == (f"0.0.0.0:{peers}", f"0.0.0.0:{probes}")
    assert int(find(r'kill_timeout = "(\d+)s"')) > settings.get("drain_timeout", 20)
    assert find(r"init --replicas (\d+)") == find(r"count = (\d+)")
