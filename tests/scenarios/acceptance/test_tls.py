"""Three nodes under TLS with certificates from the CLI, and the messages for rejected nodes."""

import contextlib
import json
import re
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pydrm.cli.authority import Authority, KeyPair
from pydrm.testing.processes import ProcessCluster
from pydrm.testing.processes.node import NodeProcess, run_cli
from pydrm.testing.witness import Witness
from tests.scenarios.acceptance.scenario import LEASE_TTL_S, Scenario
from tests.scenarios.acceptance.secured_cluster import SecuredCluster
from tests.support.waiting import PATIENCE_S, wait_until

DAY = timedelta(days=1)


@contextlib.contextmanager
def make_scenario(directory: Path, *, resources: int) -> Iterator[tuple[Scenario, Path]]:
    """Yield a scenario in which only the third party is running, and the certificate directory."""
    certificates = directory / "certs"
    make("init", "--cluster", "orders", at=certificates)
    for name in "abc":
        make("node", name, at=certificates)
    with Witness(directory) as witness:
        definitions = witness.resources(resources)
        with SecuredCluster(
            "abc", resources=definitions, lease_ttl_s=LEASE_TTL_S, directory=directory, certificates=certificates
        ) as cluster:
            try:
                yield Scenario(cluster, witness, [str(definition["id"]) for definition in definitions]), certificates
            except BaseException as error:
                error.add_note(cluster.log_tails())
                raise


def make(*arguments: str, at: Path) -> None:
    made = run_cli("certs", *arguments, "--dir", str(at))
    assert made.exit_code == 0, made.stderr


def serial(file: Path) -> str:
    [certificate] = json.loads(run_cli("certs", "show", str(file), "--json").stdout)
    return str(certificate["serial"])


def lines(node: NodeProcess, pattern: str) -> list[str]:
    return [line for line in node.log().splitlines() if re.search(pattern, line)]


def problem(node: NodeProcess) -> str:
    return str(node.cli("status", "--json").json()["problem"])


def put(pair: KeyPair, certificates: Path, name: str) -> None:
    (certificates / f"{name}.key").write_bytes(pair.key)
    (certificates / f"{name}.pem").write_bytes(pair.certificate)


def test_expired_and_foreign_certificates_are_rejected_until_replaced(tmp_path: Path) -> None:
    """
    Both sides log the reason once, and the other nodes hold everything meanwhile. New certificates need no restart.
    """
    with make_scenario(tmp_path, resources=30) as (scenario, certificates):
        scenario.start_all()
        authority = Authority.read(
            KeyPair((certificates / "ca.pem").read_bytes(), (certificates / "ca.key").read_bytes())
        )
        now = datetime.now(UTC)
        expired = authority.sign("c", since=now - 3 * DAY, until=now - DAY)
        foreign = Authority.make("orders", days=5).sign("c", until=now + DAY)
        for pair, found, told in (
            (expired, "its certificate has expired", "this node's certificate has expired"),
            (foreign, "its certificate is not signed by", "this node's certificate is not signed by"),
        ):
            killed_s = scenario.cluster["c"].kill()
            put(pair, certificates, "c")
            scenario.settle("ab", killed_s)
            started_s = scenario.cluster.start("c")
            for name in "ab":
                wait_until(lambda name=name, found=found: lines(scenario.cluster[name], f"rejected 'c'.*{found}"))
                wait_until(
                    lambda name=name, told=told: lines(scenario.cluster["c"], f"{name} rejected this node: {told}")
                )
            scenario.witness.watch(LEASE_TTL_S)

            assert scenario.diary.stays(since_s=started_s, nodes="c") == []
            assert scenario.diary.ended(started_s) == []
            assert "this node's certificate" in problem(scenario.cluster["c"])
            for name in "ab":
                assert found in problem(scenario.cluster[name])
                assert len(lines(scenario.cluster[name], f"rejected 'c'.*{found}")) == 1
                # After five seconds, "waiting to join" quotes each problem too.
                assert len(lines(scenario.cluster["c"], f"link_problems: {name} rejected this node: {told}")) == 1

            make("node", "c", "--force", at=certificates)
            scenario.settle("abc", started_s)
            # A disk that was slow once may be one for a minute.
            wait_until(lambda: not any("certificate" in problem(scenario.cluster[name]) for name in "abc"))
        scenario.verify()


def test_certificates_are_renewed_on_running_nodes(tmp_path: Path) -> None:
    """Nothing is interrupted; a node that is restarted shows the new one to the others, and sees theirs."""
    with make_scenario(tmp_path, resources=30) as (scenario, certificates):
        scenario.start_all()
        settled_s = time.monotonic()
        old = {name: serial(certificates / f"{name}.pem") for name in "abc"}
        for name in "abc":
            wait_until(lambda name=name: lines(scenario.cluster[name], f"this node uses certificate {old[name]}"))
            make("node", name, "--force", at=certificates)
        new = {name: serial(certificates / f"{name}.pem") for name in "abc"}
        for name in "abc":
            wait_until(lambda name=name: lines(scenario.cluster[name], f"this node uses certificate {new[name]}"))
        scenario.witness.watch(LEASE_TTL_S)
        assert scenario.diary.ended(settled_s) == []

        scenario.cluster["c"].terminate()
        scenario.cluster["c"].wait(timeout_s=PATIENCE_S)
        started_s = scenario.cluster.start("c")
        scenario.settle("abc", started_s)

        # It is settled once the leader has it; it may be linked with the other one a moment later.
        for name in "ab":
            wait_until(lambda name=name: lines(scenario.cluster[name], f"c presented certificate {new['c']}"))
            wait_until(lambda name=name: lines(scenario.cluster["c"], f"{name} presented certificate {new[name]}"))
        scenario.verify()


def test_beyond_loopback_a_node_without_tls_exits_and_says_what_to_do(tmp_path: Path) -> None:
    """Before it listens anywhere."""
    with ProcessCluster("abc", directory=tmp_path) as cluster:
        node = cluster.add_stranger("d", bind="0.0.0.0:7001")
        node.start()

        assert node.wait(timeout_s=PATIENCE_S) == 7
        [line] = lines(node, "ERROR.*tls_cert: is required")
        assert "0.0.0.0:7001" in line
        assert "insecure = true" in line
        assert "Traceback" not in node.log()
