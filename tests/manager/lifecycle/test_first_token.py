"""The setting `first_token`, from its validation to the tokens of a new cluster."""

import asyncio
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pydrm import ConfigurationError, Hold, Resource, ResourceManager, Unavailable
from pydrm.agent.leader.upgrade import UpgradeWait
from pydrm.config.config import Config
from pydrm.core.commands.nodes import Join
from pydrm.core.commands.request import Request
from pydrm.core.commands.settings import Form, RaiseProtocol, StartTokens
from pydrm.core.machine import apply
from pydrm.core.state.records.settings import Voter
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.core.state.state import State
from pydrm.manager.lifecycle.first_token import FirstToken
from pydrm.system.clock import SystemClock
from pydrm.testing.ports import Ports


async def idle(hold: Hold) -> None:
    await asyncio.Event().wait()


def manager(node: str = "a", **settings: Any) -> ResourceManager:
    drm = ResourceManager(cluster="orders", node=node, lease_ttl=30, drain_timeout=0, **settings)
    drm.handler("idle", idle, guarded=True)
    return drm


async def token_of_a_new_resource(id: str = "r", **settings: Any) -> int:
    async with manager(**settings) as drm:
        [assignment] = await drm.add(Resource(id, kind="idle"))
        assert assignment.token is not None
        return assignment.token


def test_each_new_cluster_has_higher_tokens_than_the_one_before() -> None:
    began = time.time()

    first, second = (asyncio.run(token_of_a_new_resource()) for _ in range(2))

    assert began * 1e6 < first < second < 2**53


def test_tokens_can_start_at_one() -> None:
    assert asyncio.run(token_of_a_new_resource(first_token=1)) < 10


def test_the_default_is_not_reported_for_a_cluster_with_small_tokens(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    asyncio.run(token_of_a_new_resource("r", first_token=1, data_dir=tmp_path))

    with caplog.at_level("INFO"):
        token = asyncio.run(token_of_a_new_resource("s", data_dir=tmp_path))

    assert token < 20
    assert "first_token" not in caplog.text


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(("before", "after"), [(1, "clock"), (5000, 100), (5000, 9000)])
def test_an_existing_cluster_keeps_its_counter(tmp_path: Path, before: int, after: int | str) -> None:
    first = asyncio.run(token_of_a_new_resource("r", first_token=before, data_dir=tmp_path))
    second = asyncio.run(token_of_a_new_resource("s", first_token=after, data_dir=tmp_path))

    assert before <= first < second < first + 20


@pytest.mark.costly
def test_resources_that_are_configured_or_added_during_the_start_get_high_tokens(tmp_path: Path) -> None:
    async def scenario(peers: dict[str, str]) -> list[int | None]:
        configured = [Resource("configured", kind="idle")]
        nodes = [
            manager(name, bind=bind, peers=peers, data_dir=tmp_path / name, first_token=10**9, resources=configured)
            for name, bind in peers.items()
        ]
        starts = [asyncio.create_task(drm.start()) for drm in nodes]
        await asyncio.sleep(0)
        try:
            added = await asyncio.gather(
                *(drm.add(Resource(f"r{n}", kind="idle"), timeout=60) for n, drm in enumerate(nodes))
            )
            await asyncio.gather(*starts)
            [seeded] = await nodes[0].add(*configured, timeout=60)
            return [seeded.token, *(assignment.token for [assignment] in added)]
        finally:
            await asyncio.gather(*(drm.stop() for drm in nodes))

    with Ports() as ports:
        tokens = asyncio.run(scenario({name: f"127.0.0.1:{ports.reserve()}" for name in "abc"}))

    assert all(token is not None and 10**9 <= token < 10**9 + 100 for token in tokens)


def test_an_event_that_is_published_during_the_start_does_not_use_up_a_low_number() -> None:
    async def scenario() -> int | None:
        drm = manager(first_token=10**9)
        start = asyncio.create_task(drm.start())
        await asyncio.sleep(0)
        try:
            await drm.publish("orders", "early", event_id="first", timeout=60)
            await start
            [assignment] = await drm.add(Resource("r", kind="idle"), timeout=60)
            return assignment.token
        finally:
            await drm.stop()

    assert (asyncio.run(scenario()) or 0) > 10**9


def test_a_rejected_command_is_proposed_again() -> None:
    state, rejections = State(), [Rejected(Reason.STALE)]
    for command in (Form("orders", (Voter("a", "id"),), 2000), Join("a", "n", 0, 2000, protocol=3), RaiseProtocol(3)):
        apply(state, Request(command))

    async def propose(command: StartTokens, timeout: float) -> object:
        return rejections.pop() if rejections else apply(state, Request(command)).response

    engine: Any = SimpleNamespace(state=state, propose=propose)
    config = Config.load(cluster="orders", node="a", first_token=500)
    asyncio.run(FirstToken(config, engine, UpgradeWait("a"), SystemClock()).apply(60))

    assert state.next_number == 500


def test_changes_wait_for_the_last_voter_but_not_for_an_older_one(caplog: pytest.LogCaptureFixture) -> None:
    engine: Any = SimpleNamespace(state=State())
    apply(engine.state, Request(Form("orders", (Voter("a", "id-a"), Voter("b", "id-b")), 2000)))
    apply(engine.state, Request(Join("a", "nonce", 0, 2000, protocol=3)))
    config = Config.load(cluster="orders", node="a", first_token=500)
    first_token = FirstToken(config, engine, UpgradeWait("a"), SystemClock())

    with pytest.raises(Unavailable, match="until every voter has joined"):
        asyncio.run(first_token.apply(0))
    apply(engine.state, Request(Join("b", "nonce", 0, 2000, protocol=2)))
    asyncio.run(first_token.apply(0))

    assert not first_token.is_pending
    assert "fencing tokens continue at 1" in caplog.text


def test_a_node_that_has_not_joined_names_the_quorum_and_gives_up_at_its_stop() -> None:
    engine: Any = SimpleNamespace(state=State())
    first_token = FirstToken(Config.load(cluster="orders", node="a"), engine, UpgradeWait("a"), SystemClock())

    with pytest.raises(Unavailable, match="no quorum") as raised:
        asyncio.run(first_token.apply(0))
    with pytest.raises(Unavailable, match="stop"):
        asyncio.run(first_token.apply(3600, has_stopped=lambda: True))

    assert raised.value.unsent


def test_the_command_needs_protocol_3_and_takes_effect_once() -> None:
    state = State()
    for command in (Form("orders", (Voter("a", "id"),), 2000), Join("a", "nonce", 0, 2000, protocol=3)):
        apply(state, Request(command))

    early = apply(state, Request(StartTokens(500))).response
    apply(state, Request(RaiseProtocol(3)))
    invalid, first, second = (apply(state, Request(StartTokens(number))).response for number in (2**53, 500, 900))

    assert isinstance(early, Rejected) and early.reason is Reason.UNSUPPORTED
    assert isinstance(invalid, Rejected) and invalid.reason is Reason.INVALID
    assert (first, second, state.next_number) == (Done(updated=1), Done(unchanged=1), 500)


@pytest.mark.parametrize(("text", "value"), [("clock", "clock"), ("9007199254740991", 2**53 - 1)])
def test_the_setting_can_come_from_the_environment(text: str, value: object) -> None:
    assert Config.load(None, {"PYDRM_FIRST_TOKEN": text}, cluster="orders", node="a").first_token == value


@pytest.mark.parametrize("value", [0, -1, 2**53, 1.5, True, "time", []])
def test_an_invalid_value_is_rejected(value: object) -> None:
    with pytest.raises(ConfigurationError, match=r'first_token.*must be "clock" or a whole number'):
        Config.load(cluster="orders", node="a", first_token=value)
