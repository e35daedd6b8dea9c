"""Runs the manual's commands for voters, backups and certificates against real nodes."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from pydrm import DrmError, Hold, Resource, ResourceManager
from pydrm.admin import AdminServer
from pydrm.cli.authority import read_certificates
from pydrm.core.commands.budgets import SetBudget
from pydrm.core.commands.request import Request
from pydrm.core.machine import apply
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.testing.ports import Ports
from tests.engine.loops import on_a_loop
from tests.scenarios.docs.pages import FENCE, ROOT
from tests.support.waiting import PATIENCE_S, until


@pytest.fixture(autouse=True)
def terminal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(ROOT))


def section(page: str, heading: str) -> str:
    return (ROOT / "docs" / page).read_text().split(f"# {heading}\n")[1].split("\n##")[0]


def steps(page: str, heading: str) -> list[str]:
    return [code for _, code in FENCE.findall(section(page, heading))]


async def shell(script: str) -> str:
    run = await asyncio.to_thread(subprocess.run, ["sh", "-ec", script], capture_output=True, text=True)
    assert (run.returncode, run.stderr) == (0, ""), script
    return run.stdout


def node(name: str, tokens: list[int], **settings: Any) -> ResourceManager:
    """Return a node that records the fencing token of each resource that it opens."""
    drm = ResourceManager(cluster="orders", node=name, data_dir=f"var/{name}", on_unfenced="token", **settings)

    @drm.handler
    async def feed(hold: Hold) -> None:
        tokens.append(hold.token)
        hold.ready()
        await asyncio.Event().wait()

    return drm


async def run_and_add(id: str, first_token: int | str) -> tuple[set[str], list[int]]:
    """Run node c until all resources are open. Return their ids and tokens."""
    tokens: list[int] = []
    async with node("c", tokens, first_token=first_token) as drm:
        await drm.add(Resource(id, kind="feed"))
        await until(lambda: {row["state"] for row in drm.resources()} == {"open"})
        return {row["id"] for row in drm.resources()}, tokens


@on_a_loop
async def test_second_nightly_backup_is_restored_with_higher_tokens():
    """After the disk is lost, the node first restarts empty."""
    back_up, restore = steps("voters.md", "Backups")
    a_month_ago = int((time.time() - 30 * 86_400) * 10**6)
    for id, content in [("monday", "1 resource,"), ("tuesday", "2 resources,")]:
        await run_and_add(id, a_month_ago)
        output = await shell(back_up + 'echo "$backup"')
        assert content in output
    shutil.rmtree("var/c")
    _, meanwhile = await run_and_add("meanwhile", "clock")

    await shell(f"backup={output.splitlines()[-1]}\n{restore}")

    ids, tokens = await run_and_add("wednesday", "clock")
    assert ids == {"monday", "tuesday", "wednesday"}
    assert min(tokens) > max(meanwhile)


@pytest.mark.parametrize(("flags", "rest"), [("-c", ""), ("-ec", "echo continued")])
def test_failed_copy_leaves_no_backup_and_recovers_nothing(flags: str, rest: str):
    back_up, restore = steps("voters.md", "Backups")
    asyncio.run(run_and_add("monday", 1))
    identity = Path("var/c/identity.json").read_text()

    for script in (f'cp() {{ command cp "$@"; return 1; }}\n{back_up}{rest}', f"backup=mistyped\n{restore}"):
        assert subprocess.run(["sh", flags, script], capture_output=True).returncode

    assert list(Path().glob("backup-*")) == []
    assert Path("var/c/identity.json").read_text() == identity


@on_a_loop
@pytest.mark.plants_bug
async def test_diverged_voter_is_replaced(monkeypatch: pytest.MonkeyPatch):
    """tests/scenarios/simulation/test_diverged_node.py has the cases without a majority."""
    monkeypatch.setattr("pydrm.engine.membership.divergence.DIGEST_INTERVAL", 8)
    [command] = re.findall("`(pydrm .*?)`", section("voters.md", "A node cannot trust its state"))
    with Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        nodes = {name: node(name, [], bind=peers[name], peers=peers, lease_ttl=10, drain_timeout=1) for name in peers}
        try:
            await asyncio.gather(*(drm.start() for drm in nodes.values()))
            await nodes["a"].add(Resource("r", kind="feed"), timeout=PATIENCE_S)
            await nodes["c"]._running().engine.read(lambda state: apply(state, Request(SetBudget("wrong", 1.0))))
            with pytest.raises(DrmError, match=r"node c cannot trust its state.*pydrm docs voters"):
                await nodes["c"].wait_closed()

            shutil.rmtree("var/c")
            nodes["c"] = node("c", [], bind=peers["c"], peers=peers, lease_ttl=10, drain_timeout=1)
            starting = asyncio.create_task(nodes["c"].start())
            async with AdminServer(nodes["a"], "127.0.0.1:0") as server:
                monkeypatch.setenv("PYDRM_ADMIN", server.url)
                output = await shell(f"{command.replace('NAME', 'c')} --timeout {PATIENCE_S} 2>&1")
            await starting

            assert output.endswith("voters: a, b, c\n")
            await until(lambda: all(map(is_well, nodes.values())) and nodes["c"].resource("r")["state"] == "open")
            assert nodes["c"].budgets.list() == []
        finally:
            await asyncio.gather(*(drm.stop() for drm in nodes.values()))


@on_a_loop
async def test_node_can_restart_after_each_step_of_a_ca_rotation():
    await shell(steps("security.md", "Certificates")[0] + "pydrm certs node b; pydrm certs node c")
    [old] = read_certificates(Path("certs/ca.pem"))
    tokens: list[int] = []
    with Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}

        def voter(name: str) -> ResourceManager:
            files = {"tls_cert": f"certs/{name}.pem", "tls_key": f"certs/{name}.key", "tls_ca": "certs/ca.pem"}
            return node(
                name,
                tokens,
                bind=peers[name],
                peers=peers,
                labels={"name": name},
                lease_ttl=30,
                drain_timeout=1,
                **files,
            )

        nodes = {name: voter(name) for name in peers}
        try:
            await asyncio.gather(*(drm.start() for drm in nodes.values()))
            await nodes["a"].add(Resource("r", kind="feed", requires={"name": "a"}))
            for step in steps("security.md", "Rotate the CA"):
                await shell(step)
                await nodes["c"].stop()
                nodes["c"] = voter("c")
                await nodes["c"].start()
                await until(lambda: all(is_well(drm) for drm in nodes.values()))
        finally:
            await asyncio.gather(*(drm.stop() for drm in nodes.values()))

    [new] = read_certificates(Path("certs/ca.pem"))
    assert {read_certificates(Path(f"certs/{name}.pem"))[0].issuer for name in peers} == {new.subject} != {old.subject}
    assert len(tokens) == 1


@on_a_loop
@pytest.mark.slow
async def test_restart_reveals_a_node_that_a_ca_rotation_has_missed():
    await shell(steps("security.md", "Certificates")[0] + "pydrm certs node b; pydrm certs node c; cp -a certs missed")
    with Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}

        def voter(name: str) -> ResourceManager:
            at = "missed" if name == "c" else "certs"
            files = {"tls_cert": f"{at}/{name}.pem", "tls_key": f"{at}/{name}.key", "tls_ca": f"{at}/ca.pem"}
            return node(name, [], bind=peers[name], peers=peers, lease_ttl=30, drain_timeout=1, **files)

        nodes = {name: voter(name) for name in peers}
        try:
            await asyncio.gather(*(drm.start() for drm in nodes.values()))
            await shell("".join(steps("security.md", "Rotate the CA")))

            await nodes["a"].stop()
            nodes["a"] = restarted = voter("a")
            starting = asyncio.create_task(restarted.start())

            await until(lambda: re.search(r"\bc\b[^;]*certificate", restarted.status()["problem"]))
            await until(lambda: nodes["b"].status()["has_majority"])
            starting.cancel()
        finally:
            await asyncio.gather(*(drm.stop() for drm in nodes.values()))


@on_a_loop
@pytest.mark.slow
async def test_single_node_grows_to_three_with_its_state(monkeypatch: pytest.MonkeyPatch):
    [commands] = steps("voters.md", "Grow from one node to three")
    await shell(steps("security.md", "Certificates")[0] + "pydrm certs node b; pydrm certs node c")
    async with node("a", [], lease_ttl=10) as single:
        await single.add(Resource("r", kind="feed"))
        await single.set_checkpoint("r", 41)

    with Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        a, b, _ = nodes = [named_voter(name, peers, **certificates(name)) for name in peers]
        try:
            await asyncio.gather(*(drm.start() for drm in nodes))
            async with AdminServer(a, "127.0.0.1:0") as server:
                monkeypatch.setenv("PYDRM_ADMIN", server.url)
                output = await shell(commands.replace("\n", f" --timeout {PATIENCE_S} 2>&1\n"))
            assert output.endswith("voters: a, b, c\n")

            await a.stop()
            await until(lambda: b.resource("r")["state"] == "open" and b.resource("r")["holder"] != "a")
            assert b.get_checkpoint("r") == 41
        finally:
            await asyncio.gather(*(drm.stop() for drm in nodes))


@on_a_loop
@pytest.mark.slow
async def test_tls_is_turned_on_by_restarting_all_voters_together():
    await shell(steps("security.md", "Certificates")[0] + "pydrm certs node b; pydrm certs node c")
    with Ports() as ports:
        peers = {name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}
        nodes = [named_voter(name, peers) for name in peers]
        try:
            await asyncio.gather(*(drm.start() for drm in nodes))
            await nodes[0].add(Resource("r", kind="feed"), timeout=PATIENCE_S)
            await nodes[0].set_checkpoint("r", 41, timeout=PATIENCE_S)

            await nodes[0].stop()
            nodes[0] = first = named_voter("a", peers, **certificates("a"))
            starting = asyncio.create_task(first.start())
            await until(lambda: "TLS" in first.status()["problem"])
            assert not starting.done()

            await asyncio.gather(*(drm.stop() for drm in nodes[1:]))
            nodes[1:] = [named_voter(name, peers, **certificates(name)) for name in "bc"]
            await asyncio.gather(starting, *(drm.start() for drm in nodes[1:]))
            await until(lambda: all(map(is_well, nodes)))
            assert first.get_checkpoint("r") == 41
        finally:
            await asyncio.gather(*(drm.stop() for drm in nodes))


@on_a_loop
async def test_removed_definition_stays_on_disk_until_more_is_written(monkeypatch: pytest.MonkeyPatch):
    def is_on_disk(text: bytes) -> bool:
        return any(text in path.read_bytes() for path in Path("var/a").iterdir() if path.is_file())

    for limit in ("segment_bytes", "log_bytes"):
        monkeypatch.setattr(LocalDisk, limit, 16 * 1024)
    async with node("a", []) as drm:
        await drm.add(Resource("former-customer", kind="feed", email="ann@example.com"))
        await drm.remove("former-customer")
    async with node("a", []):
        pass
    assert is_on_disk(b"ann@example.com")

    for _ in range(20):  # the files are only read while the node is stopped
        async with node("a", []) as drm:
            for number in range(20):
                await drm.add(Resource("other", kind="feed", number=number, padding="x" * 4096))
            assert drm.history("former-customer")
        if not is_on_disk(b"ann@example.com"):
            break
    assert (is_on_disk(b"ann@example.com"), is_on_disk(b"former-customer")) == (False, True)


def named_voter(name: str, peers: dict[str, str], **settings: Any) -> ResourceManager:
    return node(name, [], bind=peers[name], peers=peers, lease_ttl=10, drain_timeout=1, **settings)


def certificates(name: str) -> dict[str, str]:
    return {"tls_cert": f"certs/{name}.pem", "tls_key": f"certs/{name}.key", "tls_ca": "certs/ca.pem"}


def is_well(drm: ResourceManager) -> bool:
    status = drm.status()
    return (status["health"], status["problem"]) == ("healthy", "")
