"""The commands that the headers in examples/deploy/systemd print."""

import re

from tests.scenarios.deploy_files.printed import DEPLOY, header_commands

__all__ = ["SYSTEMD", "UNITS", "deploy_command", "install_commands", "token_command"]

SYSTEMD = DEPLOY / "systemd"
UNITS = ("orders-node", "orders-web")


def install_commands(unit: str) -> str:
    """Return the commands for the first start. If the header has none, return those that a user would try."""
    usual = f"""
        useradd --system orders
        chown orders /etc/orders/node.key
        ln -s /opt/orders/.venv/bin/pydrm /usr/local/bin/
        cp {unit}.service /etc/systemd/system/
        systemctl enable --now {unit}
    """
    return _printed(unit, "systemctl enable") or usual


def deploy_command(unit: str) -> str:
    """Return the command that deploys one machine. If the header has none, return the one that a user would try."""
    return _printed(unit, "systemctl restart") or f"systemctl restart {unit}"


def token_command(unit: str) -> str:
    """Return the command that gives an operator's shell the admin token, or "" if the header has none."""
    return _printed(unit, "export PYDRM_ADMIN_TOKEN_FILE") or ""


def _printed(unit: str, containing: str) -> str | None:
    path = SYSTEMD / f"{unit}.service"
    inline = re.findall("`(.+?)`", path.read_text().partition("[Unit]")[0])
    return next((command for command in [*header_commands(path), *inline] if containing in command), None)
