"""`drm.send`, between real nodes on loopback."""

import asyncio
from decimal import Decimal
from pathlib import Path

import pytest

from pydrm import (
    ClusterRefused,
    ConfigurationError,
    Permanent,
    Resource,
    ResourceManager,
    Unavailable,
)
from pydrm.agent.relay.relay import DATA_BYTES_MAX, Delivered
from pydrm.testing.third_party import ThirdParty
from tests.manager.api.senders import Senders, cluster, is_open, run_scenario
from tests.support.waiting import PATIENCE_S, until


async def rejection(drm: ResourceManager, id: str, data: str | bytes = "x", timeout: float = PATIENCE_S) -> str:
    with pytest.raises(ClusterRefused) as refused:
        await drm.send(id, data, timeout=timeout)
    return refused.value.reason


@pytest.mark.costly
def test_every_node_reaches_every_holder_including_workers(tmp_path: Path) -> None:
    """Workers are not linked with each other: a voter forwards the data."""

    async def scenario() -> None:
        senders = Senders()
        async with cluster(tmp_path, senders, workers="vw") as drms:
            ids = [f"r{number}" for number in range(10)]
            await drms["a"].add([Resource(id, kind="line") for id in ids])
            await until(lambda: all(is_open(drm, *ids) for drm in drms.values()))
            holder = {view.resource: view for view in drms["a"].assignments()}

            for name, drm in drms.items():
                for id in ids:
                    delivered = await drm.send(id, f"from {name}")
                    assert delivered == Delivered(holder[id].holder, holder[id].token)

            assert {view.holder for view in holder.values()} == set("abcvw")
            assert sorted(senders.sent) == sorted(
                (holder[id].holder, id, f"from {name}") for id in ids for name in drms
            )

    run_scenario(scenario)


@pytest.mark.costly
def test_text_binary_and_large_messages_arrive_intact(tmp_path: Path) -> None:
    async def scenario() -> None:
        senders = Senders()
        async with cluster(tmp_path, senders) as drms:
            await drms["a"].add([Resource(id, kind="line") for id in ("r1", "r2", "r3")])
            await until(lambda: all(is_open(drm, "r1", "r2", "r3") for drm in drms.values()))
            large = bytes(range(256)) * (DATA_BYTES_MAX // 256)

            for data in ("ä", b"\x00\xff", "", large):
                await asyncio.gather(*(drms["a"].send(id, data) for id in ("r1", "r2", "r3")))

            for id in ("r1", "r2", "r3"):
                assert [data for _, to, data in senders.sent if to == id] == ["ä", b"\x00\xff", "", large]
            assert await rejection(drms["a"], "r1", large + b"x") == "too-large"

    run_scenario(scenario)


@pytest.mark.costly
def test_json_values_reach_the_handler_as_text(tmp_path: Path) -> None:
    async def scenario() -> None:
        senders = Senders()
        async with cluster(tmp_path, senders) as drms:
            await drms["a"].add(Resource("r1", kind="line"))
            await until(lambda: all(is_open(drm, "r1") for drm in drms.values()))

            for drm in drms.values():
                await drm.send("r1", {"ä": [1, None], "price": Decimal("1.50")})

            assert [data for _, _, data in senders.sent] == ['{"ä":[1,null],"price":"1.50"}'] * 3

    run_scenario(scenario)


@pytest.mark.costly
def test_data_from_one_node_is_sent_in_order(tmp_path: Path) -> None:
    async def scenario() -> None:
        senders = Senders()
        async with cluster(tmp_path, senders) as drms:
            await drms["a"].add(Resource("r1", kind="line"))
            await until(lambda: all(is_open(drm, "r1") for drm in drms.values()))
            [view] = drms["a"].assignments()
            sender = next(drm for name, drm in drms.items() if name != view.holder)

            await asyncio.gather(*(sender.send("r1", str(number)) for number in range(200)))

            assert [data for _, _, data in senders.sent] == [str(number) for number in range(200)]

    run_scenario(scenario)


@pytest.mark.costly
def test_rejection_has_a_reason_and_sends_nothing(tmp_path: Path) -> None:
    async def scenario() -> None:
        senders = Senders()
        async with cluster(tmp_path, senders) as drms:
            await drms["a"].add(
                Resource("mute", kind="mute"), Resource("slow", kind="slow"), Resource("line", kind="line")
            )
            await until(lambda: all(is_open(drm, "mute", "line") for drm in drms.values()))

            async def refuse(data: str | bytes) -> None:
                raise Permanent("not this")

            senders.ends = refuse
            for drm in drms.values():
                assert await rejection(drm, "nobody") == "not-found"
                assert await rejection(drm, "mute") == "no-send"
                assert await rejection(drm, "line") == "refused"
            # It may open until the time is over.
            holder = next(view.holder for view in drms["a"].assignments() if view.resource == "slow")
            assert await rejection(drms[holder], "slow", timeout=0.2) == "not-open"
            assert senders.sent == []
            with pytest.raises(ConfigurationError):
                await drms["a"].send("line", {"no": object()})
            with pytest.raises(ConfigurationError):
                await drms["a"].send("line", "\ud800")

    run_scenario(scenario)


def test_a_failure_while_sending_leaves_the_outcome_unknown(tmp_path: Path) -> None:
    """The handler hangs, or fails."""

    async def scenario() -> None:
        senders = Senders()
        async with cluster(tmp_path, senders) as drms:
            await drms["a"].add(Resource("r1", kind="line"))
            await until(lambda: all(is_open(drm, "r1") for drm in drms.values()))

            async def hang(data: str | bytes) -> None:
                await asyncio.Event().wait()

            async def fail(data: str | bytes) -> None:
                raise ValueError("a secret")

            for senders.ends in (hang, fail):
                for drm in drms.values():
                    with pytest.raises(Unavailable, match="unknown") as unknown:
                        await drm.send("r1", "x", timeout=0.2)
                    assert not unknown.value.unsent
                    assert "secret" not in str(unknown.value)

    run_scenario(scenario)


def unanswered(drm: ResourceManager) -> int:
    """Return how many requests of other nodes *drm* has not answered."""
    replica = drm._node.engine._replica
    assert replica is not None
    return len(replica.questions._outstanding)


@pytest.mark.costly
def test_every_request_to_send_is_answered(tmp_path: Path) -> None:
    """A node accepts a bounded number of requests, and an unanswered one would occupy a slot permanently."""

    async def scenario() -> None:
        senders = Senders()
        async with cluster(tmp_path, senders) as drms:
            await drms["a"].add(Resource("r1", kind="line"))
            await until(lambda: all(is_open(drm, "r1") for drm in drms.values()))

            async def wait_for_what_is_cancelled(data: str | bytes) -> None:
                gone = asyncio.ensure_future(asyncio.sleep(1000))
                gone.cancel()
                await gone

            async def refuse_in_no_utf_8(data: str | bytes) -> None:
                raise Permanent("they said \udce4")

            senders.ends = wait_for_what_is_cancelled
            for drm in drms.values():
                with pytest.raises(Unavailable, match="unknown"):
                    await drm.send("r1", "x", timeout=5)
            senders.ends = refuse_in_no_utf_8
            for drm in drms.values():
                assert await rejection(drm, "r1") == "refused"
            await until(lambda: all(unanswered(drm) == 0 for drm in drms.values()))

            senders.ends = None
            for drm in drms.values():
                await drm.send("r1", "x", timeout=5)

    run_scenario(scenario)


@pytest.mark.costly
def test_a_websocket_sends_data_from_any_node(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with ThirdParty() as third_party, cluster(tmp_path, Senders()) as drms:
            await drms["a"].add(Resource("r1", kind="websocket", url=third_party.url))
            await until(lambda: all(is_open(drm, "r1") for drm in drms.values()))

            for name, drm in drms.items():
                await drm.send("r1", f"from {name}")

            await until(lambda: len(third_party.diary.messages("r1")) == 3)
            assert [event.text for event in third_party.diary.messages("r1")] == ["from a", "from b", "from c"]

    run_scenario(scenario)
