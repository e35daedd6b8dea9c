"""
The units in examples/deploy/systemd on three machines, with the commands that their headers and the manual print.

The tests of a unit share one cluster, and each ends with all nodes ready.
"""

import json
import math
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from pydrm.testing.diary import Stay
from tests.scenarios.deploy_files.printed import CHECKOUT, DEPLOY, header_commands, manual_commands
from tests.scenarios.deploy_files.units import SYSTEMD, UNITS, deploy_command, install_commands, token_command
from tests.scenarios.platforms.feeds import IDS, Feeds, eventually, with_feeds
from tests.scenarios.platforms.machines import NEXT_RELEASE, THIRD_PARTY, Host, Machine, Network, prepared_host

# The first test also installs the app and starts the cluster.
pytestmark = pytest.mark.timeout(900)

NAMES = ("alpha", "beta", "gamma")


class Cluster:
    def __init__(self, network: Network, unit: str) -> None:
        self.network = network
        self.unit = unit
        self.machines = network.machines
        self.feeds = Feeds(network.third_party_log, self.journals)

    def install(self, certificates: Path) -> None:
        """Install one machine after another, as a loop over ssh does."""
        for machine in self.machines:
            machine.write(f"/root/{self.unit}.service", (SYSTEMD / f"{self.unit}.service").read_text())
            machine.write("/etc/orders/pydrm.toml", with_feeds((SYSTEMD / "pydrm.toml").read_text(), THIRD_PARTY))
            machine.write("/etc/orders/ca.pem", (certificates / "ca.pem").read_text())
            machine.write("/etc/orders/node.pem", (certificates / f"{machine.name}.pem").read_text())
            machine.write("/etc/orders/node.key", (certificates / f"{machine.name}.key").read_text(), mode="600")
            if (token := certificates.parent / "admin.token").exists():
                machine.write("/etc/orders/admin.token", token.read_text(), mode="600")
            machine.check(install_commands(self.unit))

    def pydrm(self, machine: Machine, arguments: str, stdin: str = "") -> str:
        """Run a command that must succeed, in a shell with the admin token."""
        return machine.check(f"{token_command(self.unit)}pydrm {arguments}", stdin=stdin)

    def has_lease(self, machine: Machine) -> bool:
        status = machine.run(f"{token_command(self.unit)}pydrm status --json").stdout
        return json.loads(status)["lease"]["valid"]

    def deploy(self, last_line: str = "") -> list[str]:
        """Deploy the app with an additional line until a machine fails. Return the machines that succeeded."""
        succeeded = []
        for machine in self.machines:
            machine.write("/opt/orders/callbacks.py", f"{(DEPLOY / 'callbacks.py').read_text()}\n{last_line}\n")
            if machine.run(deploy_command(self.unit)).returncode:
                break
            succeeded.append(machine.name)
        return succeeded

    def wait_until_healthy(self) -> None:
        eventually(lambda: all(map(is_ready, self.machines)), self.journals)
        self.feeds.wait_until_held()

    def open_connections(self) -> list[Stay]:
        """Return a connection for each feed, once its holder has finished the handshake too."""
        stays: list[Stay] = []

        def all_are_open() -> bool:
            stays[:] = [held[-1] for held in self.feeds.log().held().values()]
            rows = json.loads(self.pydrm(self.machines[0], "resources --json"))
            reported = {(row["id"], row["token"]) for row in rows if row["state"] == "open"}
            return sum((stay.resource, stay.token) in reported for stay in stays) == len(IDS)

        eventually(all_are_open, self.journals)
        return stays

    def assert_handed_over(self, before: list[Stay]) -> None:
        """Wait until each feed has reconnected, and assert that its earlier connection was closed gracefully."""
        numbers = {stay.connection for stay in before}
        eventually(lambda: numbers.isdisjoint(self.feeds.connections().values()), self.journals)
        self.wait_until_healthy()
        ended = [stay for stay in self.feeds.log().stays() if stay.connection in numbers]
        assert [stay for stay in ended if stay.closing_s == math.inf] == []
        self.feeds.assert_one_holder()

    def journals(self) -> str:
        return "\n".join(machine.journal() for machine in self.machines)


def is_ready(machine: Machine) -> bool:
    return machine.run("curl -fs -m 30 127.0.0.1:8001/readyz").returncode == 0


@pytest.fixture(scope="module")
def host() -> Iterator[Host]:
    with prepared_host() as host:
        yield host


@pytest.fixture(scope="module")
def certificates(host: Host) -> Path:
    """Without commands in pydrm.toml, a user adapts those of the manual."""
    general = manual_commands("security.md", "certs node a ")[0]
    adapted = re.sub("pydrm certs node a .*", "\n".join(f"pydrm certs node {name}" for name in NAMES), general)
    commands = "".join(header_commands(SYSTEMD / "pydrm.toml")) or adapted
    path = f"{Path(sys.executable).parent}:{os.defpath}"
    subprocess.run(["sh", "-ec", commands], cwd=host.directory, env={"PATH": path}, check=True)
    return host.directory / "certs"


@pytest.fixture(scope="module", params=UNITS)
def cluster(request: pytest.FixtureRequest, host: Host, certificates: Path) -> Iterator[Cluster]:
    with host.network(*NAMES) as network:
        cluster = Cluster(network, request.param)
        cluster.install(certificates)
        cluster.wait_until_healthy()
        yield cluster


def test_first_start_on_one_machine_at_a_time(cluster: Cluster) -> None:
    for machine in cluster.machines:
        status = json.loads(cluster.pydrm(machine, "status --json"))

        assert (status["cluster"], status["node"]) == ("orders", machine.name)
        if cluster.unit == "orders-web":
            eventually(lambda machine=machine: shown_holders(machine) == cluster.feeds.holders(), machine.journal)
    cluster.feeds.assert_one_holder()


def test_admin_api_needs_the_token(cluster: Cluster) -> None:
    run = cluster.machines[0].run("curl -sS -m 30 127.0.0.1:8001/v1/status")

    assert "unauthorized" in run.stdout


def shown_holders(machine: Machine) -> dict[str, str] | None:
    run = machine.run("curl -fs -m 30 127.0.0.1:8000/holders")
    return None if run.returncode else json.loads(run.stdout)


def test_deploy_hands_every_feed_over(cluster: Cluster) -> None:
    before = cluster.open_connections()

    assert cluster.deploy() == list(NAMES), cluster.journals()

    assert cluster.has_lease(cluster.machines[-1])
    cluster.assert_handed_over(before)


def test_broken_release_ends_the_deploy_at_the_first_machine(cluster: Cluster) -> None:
    alpha, beta, gamma = cluster.machines

    succeeded = cluster.deploy("import missing_module")

    assert succeeded == [], f"the app can't start, and {len(cluster.feeds.holders())} of {len(IDS)} feeds are open"
    cluster.feeds.wait_until_held(not_by=lambda node: node == alpha.name)
    assert (is_ready(alpha), is_ready(beta), is_ready(gamma)) == (False, True, True)
    eventually(lambda: "No module named 'missing_module'" in alpha.check(f"journalctl -u {cluster.unit}"))

    alpha.write("/opt/orders/callbacks.py", (DEPLOY / "callbacks.py").read_text())
    alpha.check(deploy_command(cluster.unit))

    assert cluster.has_lease(alpha)
    cluster.wait_until_healthy()
    cluster.feeds.assert_one_holder()


def test_crashed_node_is_restarted(cluster: Cluster) -> None:
    lost = cluster.open_connections()[0]
    holder = cluster.machines[NAMES.index(lost.node)]

    holder.check(f"systemctl kill --signal KILL {cluster.unit}")

    eventually(lambda: lost.connection not in cluster.feeds.connections().values(), cluster.journals)
    cluster.wait_until_healthy()
    cluster.feeds.assert_one_holder()


@pytest.mark.parametrize("stop", [Machine.shut_down, Machine.cut_power], ids=["shutdown", "power cut"])
def test_cluster_returns_after_all_machines_were_off(cluster: Cluster, stop: Callable[[Machine], None]) -> None:
    """The fencing tokens continue, so the cluster has kept its state."""
    for machine in cluster.machines:
        stop(machine)
    for machine in cluster.machines:
        machine.wait_until_off()
    eventually(lambda: not cluster.feeds.holders(), lambda: f"still open: {cluster.feeds.holders()}")

    cluster.network.boot()

    cluster.wait_until_healthy()
    cluster.feeds.assert_one_holder()


def test_upgrade_hands_every_feed_over(cluster: Cluster) -> None:
    """A wheel stands in for the repository, because the machines have neither git nor a route out."""
    [commands] = manual_commands("upgrading.md", "systemctl stop")
    wheel = cluster.machines[0].check(f"ls {NEXT_RELEASE}/*.whl").strip()
    commands = commands.replace("git+URL@COMMIT", f"file://{wheel}")
    if cluster.unit == "orders-web":
        commands = re.sub(".*systemctl start.*", deploy_command(cluster.unit), commands)
        commands = commands.replace("orders-node", cluster.unit)
    before = cluster.open_connections()

    for machine in cluster.machines:
        machine.check(commands)

        assert cluster.has_lease(machine)
        assert machine.check("pydrm --version").endswith("+next\n")
    cluster.assert_handed_over(before)


def test_journal_command_shows_only_problems(cluster: Cluster) -> None:
    """A resource that can't connect causes a warning."""
    [command] = re.findall("`(journalctl -u .+?)`", (CHECKOUT / "docs/deploying.md").read_text())
    command = command.replace("orders-node", cluster.unit)
    alpha = cluster.machines[0]

    def found() -> str:
        return "".join(machine.run(command).stdout for machine in cluster.machines)

    cluster.pydrm(alpha, "add -", stdin='[{"id": "unreachable", "kind": "websocket", "url": "ws://127.0.0.1:1"}]')

    eventually(lambda: re.search("WARNING.*unreachable", found()), cluster.journals)
    assert "INFO" not in found()
    cluster.pydrm(alpha, "remove unreachable")
