import os
import select
import signal
import tomllib
from pathlib import Path
from typing import Any

import pytest

from pydrm.testing.processes import ProcessCluster
from pydrm.testing.processes.node import NodeProcess
from tests.support.waiting import PATIENCE_S, wait_until

SETTINGS: dict[str, Any] = {
    "cluster": 'a "quoted" name, ü and \\ and 🦊',
    "node": "a",
    "bind": "127.0.0.1:7001",
    "admin": "127.0.0.1:8001",
    "lease_ttl": 2.0,
    "peers": {"a": "127.0.0.1:7001", "b c": "127.0.0.1:7002"},
    "resources": [
        {"id": "r1", "kind": "websocket", "overlap": True, "headers": {"x-one": "1"}, "subscribe": ["a", {"b": 2}]},
        {"id": "r2", "kind": "websocket", "weight": 3},
    ],
}


def test_configuration_file_matches_the_settings(tmp_path: Path) -> None:
    NodeProcess(SETTINGS, tmp_path)

    read = tomllib.loads((tmp_path / "a.toml").read_text(encoding="utf-8"))

    wanted = {"data_dir": str(tmp_path / "data-a")} | SETTINGS
    assert read["pydrm"] == wanted


def test_all_nodes_of_a_cluster_list_the_same_voters_and_have_ports_of_their_own(tmp_path: Path) -> None:
    with ProcessCluster("abc", directory=tmp_path) as cluster:
        files = [tomllib.loads((tmp_path / f"{name}.toml").read_text())["pydrm"] for name in cluster.names]

    assert len({tuple(file["peers"].items()) for file in files}) == 1
    assert [file["peers"][file["node"]] for file in files] == [file["bind"] for file in files]
    assert len({file["bind"] for file in files} | {file["admin"] for file in files}) == 6


def test_with_links_a_node_dials_the_others_through_them(tmp_path: Path) -> None:
    """No node can be reached at its advertised address."""
    with ProcessCluster("ab", directory=tmp_path, with_links=True) as cluster:
        a, b = (tomllib.loads((tmp_path / f"{name}.toml").read_text())["pydrm"] for name in cluster.names)
        through = cluster.links.address("a", "b")

    assert a["peers"] == {"a": a["advertise"], "b": through}
    assert len({through, b["bind"], b["advertise"]}) == 3


def test_untrusted_peer_knows_the_voters_but_is_unknown_to_them(tmp_path: Path) -> None:
    with ProcessCluster("ab", directory=tmp_path) as cluster:
        cluster.add_stranger("x", cluster="other")
        names = cluster.names
        outsider = tomllib.loads((tmp_path / "x.toml").read_text())["pydrm"]

    assert names == ("a", "b")
    assert (outsider["node"], outsider["cluster"]) == ("x", "other")
    assert set(outsider["peers"]) == {"a", "b", "x"}


def test_a_cluster_without_a_directory_of_its_own_leaves_nothing_behind() -> None:
    with ProcessCluster("ab") as cluster:
        directory = cluster["a"].data_dir.parent
        assert directory.exists()

    assert not directory.exists()


def test_closing_a_cluster_also_kills_the_workers_of_its_nodes(tmp_path: Path) -> None:
    os.mkfifo(pipe := tmp_path / "pipe")
    with ProcessCluster("a", program=["sh", "-c", 'sleep 120 > "$0" & wait', str(pipe)]) as cluster:
        cluster.start()
        with pipe.open("rb") as worker:
            cluster.close()

            # The pipe becomes readable when its only writer has exited.
            assert select.select([worker], [], [], PATIENCE_S)[0]


@pytest.fixture
def node():
    """A process that keeps writing to its log."""
    with ProcessCluster("a", program=["sh", "-c", "while :; do echo alive; sleep 0.01; done"]) as cluster:
        cluster.start()
        wait_until(cluster["a"].log)
        yield cluster["a"]


@pytest.mark.parametrize(("fault", "number"), [("kill", signal.SIGKILL), ("terminate", signal.SIGTERM)])
def test_signal_ends_the_process_and_needs_a_running_one(node, fault, number):
    getattr(node, fault)()

    assert node.wait(timeout_s=PATIENCE_S) == -number
    with pytest.raises(RuntimeError, match="is not running"):
        getattr(node, fault)()


@pytest.mark.linux
def test_frozen_process_does_nothing_until_it_is_thawed(node):
    node.freeze()
    node.wait_frozen(timeout_s=PATIENCE_S)
    logged = node.log()

    with pytest.raises(TimeoutError):
        node.wait(timeout_s=0.1)
    assert node.log() == logged
    node.thaw()
    wait_until(lambda: node.log() != logged)


def test_wipe_deletes_the_data_directory(node):
    (node.data_dir / "log").mkdir(parents=True)
    node.kill()

    node.wipe()

    assert not node.data_dir.exists()
