"""
The commands in the units' headers, without systemd.

tests/scenarios/platforms/test_systemd.py runs them on real machines.
"""

import os
import re
import subprocess
import tomllib
from pathlib import Path

import pytest

from tests.scenarios.deploy_files.units import SYSTEMD, UNITS, deploy_command, install_commands, token_command

SETTINGS = tomllib.loads((SYSTEMD / "pydrm.toml").read_text())["pydrm"]


def setting(unit: str, name: str) -> str:
    [value] = re.findall(f"^{name}=(.*)", (SYSTEMD / f"{unit}.service").read_text(), re.MULTILINE)
    return value


def exit_code(command: str, directory: Path, **exit_codes: int) -> int:
    """Run *command* with programs that only exit with the given codes."""
    for name, code in exit_codes.items():
        (directory / name).write_text(f"#!/bin/sh\nexit {code}\n")
        (directory / name).chmod(0o700)
    return subprocess.run(["sh", "-c", command], env={"PATH": f"{directory}:{os.defpath}"}, check=False).returncode


@pytest.mark.parametrize("unit", UNITS)
def test_first_start_does_not_wait_for_the_other_machines(unit: str) -> None:
    """With `Type=notify`, a start lasts until the cluster has formed."""
    [start] = [line.split() for line in install_commands(unit).splitlines() if "systemctl" in line]

    assert start[-1] == unit
    assert "--no-block" in start or setting(unit, "Type") != "notify"


@pytest.mark.parametrize("unit", UNITS)
def test_header_creates_the_user_and_gives_it_the_key_and_the_token(unit: str) -> None:
    text = (SYSTEMD / f"{unit}.service").read_text()

    assert f"useradd --system {setting(unit, 'User')}\n" in text
    private = f"{SETTINGS['tls_key']} {SETTINGS['admin_token_file']}"
    assert f"chown {setting(unit, 'User')} {private}\n" in text
    assert f"chmod 600 {private}\n" in text
    assert token_command(unit) == f"export PYDRM_ADMIN_TOKEN_FILE={SETTINGS['admin_token_file']}\n"


@pytest.mark.parametrize(("systemctl", "curl", "succeeds"), [(0, 0, True), (0, 7, False), (1, 0, False)])
def test_web_deploy_succeeds_only_if_the_node_is_ready(
    tmp_path: Path, systemctl: int, curl: int, succeeds: bool
) -> None:
    """With `Type=exec`, a restart succeeds before the app is imported."""
    command = deploy_command("orders-web")

    assert (exit_code(command, tmp_path, systemctl=systemctl, curl=curl) == 0) is succeeds
    assert f" {SETTINGS['admin']}/readyz" in command


def test_node_deploy_has_a_timeout() -> None:
    """The unit has none, so a release that runs but can't join would block the deploy forever."""
    assert re.fullmatch(r"timeout \d+ systemctl restart orders-node", deploy_command("orders-node"))
