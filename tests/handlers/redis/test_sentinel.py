"""Sentinel failovers in which the two servers' histories differ, and errors of the Sentinels."""

import asyncio
import time
from pathlib import Path
from typing import Any

import pytest
from redis import Redis

from pydrm import RedisStream
from pydrm.core.codec import encode_checkpoint
from pydrm.core.state.records.checkpoints import CHECKPOINT_BYTES_MAX
from pydrm.handlers.redis import sentinel as discovery
from pydrm.handlers.redis.position import NONE, Mark, StreamInfo, StreamPosition
from pydrm.handlers.redis.stream import STREAM_BYTES_MAX, STREAMS_MAX
from tests.sources.build import detail, manager, state
from tests.support.servers import redis_sentinel, redis_server
from tests.support.waiting import until


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("acl", ["+@all", "-@dangerous"])
@pytest.mark.parametrize("is_paused", [False, True])
def test_failover_skips_no_entry_of_the_new_primary(
    acl: str, is_paused: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """The former primary accepts entries for another ten minutes. Entries from before `start` stay unread."""
    drm, names, now_ms = manager(), [], int(time.time() * 1000)

    @drm.on_message()
    async def record(entry: Any) -> None:
        names.append(entry.data["name"].decode())

    async def scenario(old: Redis, new: Redis, sentinel: Redis, url: str) -> None:
        for server in (old, new):
            server.execute_command("ACL", "SETUSER", "app", "on", ">pw", "~*", "+@all", acl)
            server.xadd("orders", {"name": "before start"}, id=f"{now_ms - 1000}-0")
        async with drm:
            await drm.add(RedisStream("s", url=url, streams="orders", start="$", on_message="record"))
            await until(lambda: state(drm, "s") == "open")
            new.xadd("orders", {"name": "hidden"}, id=f"{now_ms + 300_000}-0")
            old.xadd("orders", {"name": "stale"}, id=f"{now_ms + 600_000}-0")
            await until(lambda: names)
            if is_paused:
                await drm.pause("s")
                await until(lambda: state(drm, "s") == "paused")
            new.xadd("orders", {"name": "newest"}, id=f"{now_ms + 700_000}-0")

            sentinel.sentinel_remove("Main")
            sentinel.sentinel_monitor("Main", "127.0.0.1", b.port, 1)
            await drm.resume("s")
            await until(lambda: "newest" in names)

            # A reconnect to the same primary repeats nothing.
            await drm.pause("s")
            await until(lambda: state(drm, "s") == "paused")
            new.xadd("orders", {"name": "last"})
            await drm.resume("s")
            await until(lambda: "last" in names)

    monkeypatch.setattr(discovery, "FOLLOW_S", 0.05)
    with (
        redis_server(tmp_path / "a") as a,
        redis_server(tmp_path / "b") as b,
        redis_sentinel(tmp_path / "s", a) as one,
        Redis(port=a.port) as old,
        Redis(port=b.port) as new,
        Redis(port=one.port) as sentinel,
    ):
        asyncio.run(scenario(old, new, sentinel, f"redis+sentinel://app:pw@127.0.0.1:{one.port}/Main"))

    assert names == ["stale", "hidden", "newest", "last"]
    assert caplog.text.count("the primary has changed") == 1


@pytest.mark.parametrize(
    ("mark", "confirmed_ms", "start", "rewound"),
    [
        (Mark("500000-3", 70), 900_000, NONE, Mark("440000-0", 0)),
        (Mark("500000-3", 70), 300_000, NONE, Mark("240000-0", 0)),
        (Mark("500000-3", 70), 900_000, "450000-1", Mark("450000-1", 0)),
        (Mark("500000-3", 70), 900_000, "600000-0", Mark("440000-0", 0)),
        (Mark("500000-3", 70), 0, NONE, Mark(NONE, 10)),
        # Unread entries were trimmed, which must still be reported.
        (Mark("50000-0", 5), 900_000, NONE, Mark("50000-0", 5)),
    ],
)
def test_rewind(mark: Mark, confirmed_ms: int, start: str, rewound: Mark) -> None:
    info = StreamInfo(first="100000-0", last="800000-0", length=90, added=100)

    assert info.rewind(mark, confirmed_ms, start) == rewound


def test_largest_position_fits_and_keeps_the_released_keys() -> None:
    id = f"{2**64 - 1}-{2**64 - 1}"
    marks = {f"{number:0{STREAM_BYTES_MAX}}": Mark(id, 2**63 - 1) for number in range(STREAMS_MAX)}
    position = StreamPosition("d" * 16, marks, "p" * 64, 2**41, dict.fromkeys(marks, id))

    saved = position.to_json()

    assert len(encode_checkpoint(saved)) <= CHECKPOINT_BYTES_MAX
    assert StreamPosition.read(saved) == position
    del saved["sentinel"]
    assert saved == {"definition": "d" * 16, "marks": {name: [id, 2**63 - 1] for name in marks}}


def test_errors_of_a_sentinel_are_reported(tmp_path: Path) -> None:
    problems = {
        "Main": "Authentication required; check the URL options sentinel_username and sentinel_password",
        "Main?sentinel_username=app&sentinel_password=wrong": "invalid username-password pair",
        "Main?sentinel_username=nobody&sentinel_password=hunter2": "no permissions",
        "Other?sentinel_username=app&sentinel_password=hunter2": "it does not know this service",
        "Replica?sentinel_username=app&sentinel_password=hunter2": "which is not a primary",
    }

    async def scenario(url: str) -> None:
        async with manager() as drm:
            await drm.add(
                RedisStream("s", url=f"{url}/Main?sentinel_username=app&sentinel_password=hunter2", streams="s")
            )
            await drm.add(*[RedisStream(path, url=f"{url}/{path}", streams="s") for path in problems])

            await until(lambda: state(drm, "s") == "open")
            await until(lambda: all(problem in detail(drm, id) for id, problem in problems.items()))

    with (
        redis_server(tmp_path / "a") as primary,
        redis_server(tmp_path / "b", "--replicaof", "127.0.0.1", str(primary.port)) as replica,
        redis_sentinel(
            tmp_path / "s",
            primary,
            f"sentinel monitor Replica 127.0.0.1 {replica.port} 1",
            "user default on >hunter2 &* +@all",
            "user app on >hunter2 +sentinel|get-master-addr-by-name",
            "user nobody on >hunter2",
        ) as sentinel,
    ):
        asyncio.run(scenario(f"redis+sentinel://127.0.0.1:{sentinel.port}"))
