"""Identical replicas with a `data_dir`, on machines that keep their disks. Nothing restarts them but the tests."""

import asyncio
import errno
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from pydrm import ClusterRefused, DrmError, Founded, Resource
from pydrm.engine.discovery import bootstrap, probe_results
from pydrm.testing.simulation.cluster import SimulatedCluster
from tests.scenarios.simulation.build import CLUSTERS

DATA = Path("/data")
IDS = [f"r{number}" for number in range(6)]


class Hosts(SimulatedCluster):
    """*listed* has the machines that DNS lists. Only a, b and c run at first."""

    def __init__(self, seed: int = 1, **arguments: Any) -> None:
        self.listed = "abc"
        super().__init__(seed, nodes=0, lease_ttl=2.0, **arguments)
        CLUSTERS.append(self)
        self.third_party.quiet = True
        for number, name in enumerate("abcd", start=1):
            self._addresses[name] = f"127.0.2.{number}:7000"
            self.nodes[name] = node = self._make_node(name)
            node.host.kill()
            node.host.wall_jump_s = self.scheduler.now - node.host.clock.now()
            node.host.look_up = lambda _: [self._addresses[one].partition(":")[0] for one in self.listed]

    def _addressing(self, name: str) -> dict[str, Any]:
        return {"node": name, "bind": self._addresses[name], "discover": "hosts:7000", "data_dir": DATA}

    def start_all(self, names: str) -> None:
        for name in names:
            self.start(name)

    def kill_all(self, names: str) -> None:
        for name in names:
            self.kill(name)
        self.run(0.1)

    def move_to(self, **hosts: int) -> None:
        for name, number in hosts.items():
            self._addresses[name] = f"127.0.2.{number}:7000"
            self.network.give_address(name, f"127.0.2.{number}")

    def names(self, machines: str = "abc") -> list[str]:
        return [self.nodes[name].member_name for name in machines]

    def status(self, name: str) -> Any:
        return self.nodes[name].manager.status()

    def until(self, is_true: Callable[[], object], *, restarts: str = "", within: float = 30.0) -> None:
        end = self.scheduler.now + within
        while not is_true():
            assert self.scheduler.now < end, self.trace[-20:]
            self.start_all(restarts)
            self.run(0.1)

    def is_healed(self, names: str) -> bool:
        """Whether these machines are the voters, have leases, and hold all resources."""
        nodes = [self.nodes[name] for name in names]
        if not all(node.votes and node._node.lease.valid(node.host.clock.now()) for node in nodes):
            return False
        return sorted(self.third_party.held()) == IDS

    def heals(self, names: str = "abc") -> None:
        """Restart the replicas that exit, as a platform does, until the cluster is healthy."""
        self.until(lambda: self.is_healed(names), restarts=names)
        assert self.verify() == []

    def command(self, via: str, verb: str, **arguments: Any) -> Any:
        """Return the result or the error of `init` or `recover`; None if the replica exits first."""
        outcomes = []

        async def request(manager: Any) -> None:
            try:
                outcomes.append(await getattr(manager.replicas, verb)(**arguments))
            except DrmError as error:
                outcomes.append(error)

        self._send(via, verb, request)
        self.until(lambda: outcomes or not self.nodes[via].host.alive)
        return next(iter(outcomes), None)

    def form(self, names: str = "abc", **arguments: Any) -> Hosts:
        self.start_all(names)
        self.run(1.5)
        assert isinstance(self.command(names[0], "init", replicas=len(names), **arguments), Founded)
        self.until(lambda: all(self.nodes[name].votes and self.nodes[name]._node.has_joined for name in names))
        for id in IDS:
            self.add(Resource(id, kind="held"), via=names[0])
        self.until(lambda: self.is_healed(names))
        return self

    def recover(self, via: str) -> Any:
        self.run(4.0)
        return self.command(via, "recover", force=True)


def recovered_by_a() -> Hosts:
    """b and c are down, and their directories are a quorum of the replaced cluster."""
    hosts = Hosts().form()
    hosts.kill_all("bc")
    assert isinstance(hosts.recover("a"), Founded)
    hosts.heals("a")
    return hosts


# --- restarts --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("addresses", [{}, {"a": 2, "b": 3, "c": 1}, {"a": 11, "b": 12, "c": 13}], ids=str)
def test_all_replicas_crash_and_return_as_the_same_voters(addresses: dict[str, int]):
    hosts = Hosts().form()
    names = hosts.names()

    for name in "abc":
        hosts.power_cut(name)
    hosts.move_to(**addresses)
    hosts.heals()

    assert hosts.names() == names


def test_the_state_survives_a_graceful_stop_of_all_replicas():
    hosts = Hosts().form()

    for name in "abc":
        hosts.stop(name)
    hosts.until(lambda: not any(node.host.alive for node in hosts.nodes.values()))

    hosts.heals()


def unguarded(manager: Any, host: Any) -> None:
    @manager.handler("held")
    async def held(hold: Any) -> None:
        connection = host.connection(hold)
        try:
            await connection.connect()
            hold.ready()
            await asyncio.Event().wait()
        finally:
            connection.close()


def test_the_state_survives_blocked_loops_that_end_all_processes(caplog: pytest.LogCaptureFixture):
    hosts = Hosts(set_up=unguarded).form()
    codes = []

    for name in "abc":
        hosts.nodes[name].host.exits = lambda code, why: codes.append(code)
        hosts.block_app(name, 20.0)
    hosts.until(lambda: len(codes) == 3)
    hosts.heals()

    assert (codes, "one blocked event loop can lose it" in caplog.text) == ([70] * 3, False)


@pytest.mark.parametrize(
    ("seed", "settings", "warns"), [(2, {}, True), (2, {"on_unfenced": "token"}, False), (1, {}, False)]
)
def test_an_unguarded_handler_without_a_directory_warns(seed, settings, warns, caplog: pytest.LogCaptureFixture):
    hosts = Hosts(seed)  # an odd seed guards the handler
    hosts.nodes["a"].lacks_kind, hosts.nodes["a"].settings = True, settings
    hosts._addressing = lambda name: {
        "node": name,
        "bind": "127.0.2.1:7000",
        "discover": "hosts:7000",
        "data_dir": ":memory:",
    }

    hosts.start("a")
    hosts.run(0.1)

    assert ("one blocked event loop can lose it" in caplog.text) == warns


def test_a_worker_that_took_over_restarts_as_a_voter():
    hosts = Hosts().form()
    hosts.nodes["d"].settings["role"], hosts.listed = "worker", "abcd"
    hosts.start("d")
    hosts.run(3.0)
    hosts.kill_all("abc")
    hosts.recover("d")

    hosts.kill_all("d")
    hosts.listed = "d"

    hosts.heals("d")


# --- a restarted replica may have missed a recovery ------------------------------------------------------------------


@pytest.mark.parametrize("fault", ["partition", "kill"])
def test_old_directories_wait_while_the_new_cluster_does_not_respond(fault: str):
    """After a kill, the new cluster's address refuses connections."""
    hosts = recovered_by_a()
    hosts.partition("a", "bc") if fault == "partition" else hosts.kill("a")

    hosts.start_all("bc")
    hosts.run(10.0)

    assert hosts.verify() == []
    assert "no response from 127.0.2.1:7000" in hosts.status("b")["problem"]
    old = hosts.names("bc")
    hosts.heal()
    hosts.heals()
    assert {*hosts.names()}.isdisjoint(old)


def test_planted_fault_old_directories_that_do_not_wait_hold_resources_twice(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(probe_results.ProbeResults, "silent", [])

    with pytest.raises(AssertionError):
        test_old_directories_wait_while_the_new_cluster_does_not_respond("partition")

    assert "is held by" in " ".join(CLUSTERS[-1].verify())


def test_slow_name_servers_do_not_delay_the_news_of_a_recovery():
    hosts = recovered_by_a()
    for name in "ab":
        hosts.nodes[name].host.resolve = lambda *_: asyncio.Event().wait()

    hosts.start("b")
    hosts.run(4.0)

    assert "was replaced" in str(hosts.nodes["b"].failure)


def test_a_sole_voter_waits_too():
    hosts = recovered_by_a()
    hosts.kill_all("a")

    hosts.start("a")
    hosts.run(10.0)

    assert (hosts.status("a")["leader"], hosts.third_party.held()) == (None, {})


def test_a_replica_waits_while_a_name_does_not_resolve():
    hosts = Hosts().form()
    hosts.kill_all("abc")
    hosts.listed = ""

    hosts.start_all("abc")
    hosts.run(10.0)

    assert "`discover` has no address" in hosts.status("a")["problem"]
    assert not hosts.third_party.held()


def test_a_running_member_ends_the_wait_for_a_silent_address():
    hosts = Hosts().form()

    hosts.kill_all("bc")
    hosts.run(5.0)

    hosts.heals("ab")


def test_recover_ends_the_wait_and_keeps_the_state():
    hosts = Hosts().form()
    hosts.kill_all("abc")
    hosts.start_all("ab")
    hosts.run(8.0)
    assert "run `pydrm recover`" in hosts.status("a")["problem"]

    assert isinstance(hosts.recover("a"), Founded)

    hosts.heals("ab")


def test_a_pending_recovery_delays_a_restarted_replica(monkeypatch: pytest.MonkeyPatch):
    hosts = Hosts().form()
    hosts.kill_all("bc")
    monkeypatch.setattr(bootstrap, "commit", lambda *_: asyncio.sleep(0))
    hosts.recover("a")

    hosts.start_all("bc")
    hosts.run(5.0)

    assert "an init or a recover is in progress" in hosts.status("b")["problem"]
    hosts.heals()


def test_recover_is_rejected_if_a_replica_returns_before_the_promises(monkeypatch: pytest.MonkeyPatch):
    hosts = Hosts().form()
    hosts.kill_all("bc")
    collect = bootstrap.collect

    async def returns_first(*arguments: Any) -> None:
        hosts.start("b")
        await asyncio.sleep(0.05)
        await collect(*arguments)

    monkeypatch.setattr(bootstrap, "collect", returns_first)
    error = hosts.recover("a")

    assert isinstance(error, ClusterRefused)
    assert "has just responded" in str(error)
    hosts.heals()


def test_a_stale_directory_starts_afresh_and_does_not_block_new_replicas():
    """The new cluster was formed by a plain `init`, so it has never heard of the old one."""
    hosts = Hosts().form()
    (old,) = hosts.names("c")
    hosts.kill_all("abc")
    hosts.wipe("a")
    hosts.run(3.0)
    hosts.listed = "a"
    hosts.acknowledged.clear()
    for id in IDS:
        hosts.third_party.may_begin_anew(id)
    hosts.form("a")
    hosts.listed = "acd"
    hosts.partition("ad", "c")
    hosts.join("c", "d")
    hosts.join("d", "c")
    hosts.start("c")
    hosts.run(1.0)

    hosts.start("d")
    hosts.until(lambda: hosts.nodes["d"].votes)
    hosts.heal()

    hosts.heals("acd")
    assert hosts.names("c") != [old]


# --- directories that cannot be used ---------------------------------------------------------------------------------


def corrupt(files: dict[Path, bytes], prefix: str) -> dict[Path, bytes]:
    return {file: b"garbage" * 20 if file.name.startswith(prefix) else data for file, data in files.items()}


def without(files: dict[Path, bytes], prefix: str) -> dict[Path, bytes]:
    return {file: data for file, data in files.items() if not file.name.startswith(prefix)}


@pytest.mark.parametrize("prefix", ["identity", "journal"])
@pytest.mark.parametrize("damage", [corrupt, without])
def test_a_damaged_directory_starts_afresh(damage, prefix: str):
    hosts = Hosts().form()
    (old,), disk = hosts.names("c"), hosts.nodes["c"].host.disk
    hosts.kill_all("c")

    disk.restore(damage(disk.back_up(), prefix))
    hosts.heals()

    assert hosts.names("c") != [old]
    assert "identity.json" in disk.names(DATA / "former")


def test_a_rolled_back_directory_starts_afresh():
    hosts = Hosts().form()
    (old,), backup = hosts.names("c"), hosts.nodes["c"].host.disk.back_up()
    hosts.run(6.0)

    hosts.restore("c", backup)
    hosts.heals()

    assert hosts.names("c") != [old]


def test_a_directory_from_another_host_starts_afresh():
    hosts = Hosts().form()
    hosts.nodes["d"].host.disk.restore(hosts.nodes["c"].host.disk.back_up())

    hosts.start("d")
    hosts.until(lambda: hosts.nodes["d"]._node is not None and hosts.nodes["d"]._node.has_joined)

    assert hosts.names("d")[0].startswith("d-")


def test_a_copy_waits_while_its_twin_runs():
    hosts = Hosts().form()
    statuses = {name: hosts.nodes[name]._replica.discovery._replica_status(with_nodes=False) for name in "abc"}
    copy = replace(statuses["c"], address="127.0.2.4:7000", is_waiting=True)

    found = probe_results.ProbeResults(tuple(statuses), statuses | {"d": copy}, {})

    assert "127.0.2.3:7000 runs on a copy" in found.delays_return(copy)


# --- crashes half-way ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("step", ["snapshot", "identity", "log"])
def test_a_crash_during_recover_loses_nothing(step: str, monkeypatch: pytest.MonkeyPatch):
    hosts = Hosts().form()
    hosts.kill_all("bc")
    hosts.run(4.0)
    disk = hosts.nodes["a"].host.disk
    operation = {"snapshot": "put_in_place", "identity": "replace", "log": "replace"}[step]
    real = getattr(disk, operation)

    def crash(*arguments: Any) -> None:
        if step == "log":
            real(*arguments)
        monkeypatch.undo()
        hosts.scheduler.call_later(0.0, lambda: hosts.kill("a"))
        raise OSError(errno.EIO, "the process died")

    monkeypatch.setattr(disk, operation, crash)
    hosts.recover("a")
    hosts.until(lambda: not hosts.nodes["a"].host.alive)

    hosts.heals()
    assert bool(hosts.nodes["a"]._replica._storage.directory.identity.replaces) == (step == "log")


def test_a_crash_during_init_is_completed_by_repeating_it(monkeypatch: pytest.MonkeyPatch):
    hosts = Hosts()
    hosts.start_all("abc")
    hosts.run(1.5)
    commit = bootstrap.commit

    with monkeypatch.context() as patch:
        patch.setattr(
            bootstrap, "commit", lambda via, spec, initial_voters, _: commit(via, spec, initial_voters[:1], ())
        )
        hosts.command("a", "init", replicas=3)
    hosts.kill_all("abc")

    hosts.form()
    assert hosts.verify() == []


# --- advice ----------------------------------------------------------------------------------------------------------


def test_a_replica_that_lacks_contact_with_the_leader_does_not_advise_recover(caplog: pytest.LogCaptureFixture):
    hosts = Hosts().form()
    leader = hosts.status("a")["leader"][0]
    hosts.listed = "abcd"
    hosts.cut(leader, "d")
    hosts.start("d")
    hosts.run(8.0)
    new = hosts.status("d")["problem"]
    hosts.heal()
    hosts.heals()
    hosts.run(3.0)

    hosts.cut(leader, "d")
    hosts.run(12.0)

    assert ["not in contact with its leader" in text for text in (new, hosts.status("d")["problem"])] == [True, True]
    assert "pydrm recover" not in caplog.text


def test_a_new_replica_does_not_advise_init_while_a_listed_address_is_silent():
    hosts = Hosts().form()
    hosts.listed = "abcd"
    hosts.partition("abc", "d")

    hosts.start("d")
    hosts.run(5.0)

    assert "no response from 127.0.2.1:7000" in hosts.status("d")["problem"]
    assert "pydrm init" not in f"{hosts.status('d')['problem']} {hosts.command('d', 'recover', force=False)}"
