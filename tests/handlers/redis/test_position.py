"""The read position in a stream, and detection of trimmed entries."""

from typing import Any

import pytest

from pydrm.handlers.redis.position import NONE, Mark, StreamInfo, StreamPosition

TEN = StreamInfo(first="8-0", last="10-0", length=3, added=10)
UNCOUNTED = StreamInfo(first="8-0", last="10-0", length=3, added=0)


@pytest.mark.parametrize(
    ("info", "mark", "trimmed"),
    [
        (TEN, Mark("10-0", 10), 0),
        (TEN, Mark("8-0", 8), 0),
        (TEN, Mark("7-0", 7), 0),
        (TEN, Mark("5-0", 5), 2),
        (TEN, Mark(NONE, 0), 7),
        (TEN, Mark(NONE, 7), 0),
        (TEN, Mark("5-0", 0), -1),
        (UNCOUNTED, Mark("5-0", 0), -1),
        (UNCOUNTED, Mark("9-0", 0), 0),
        (UNCOUNTED, Mark(NONE, 0), 0),
        (StreamInfo(first="", last="10-0", length=0, added=10), Mark("9-0", 9), 1),
        (StreamInfo(first="", last="10-0", length=0, added=10), Mark("10-0", 10), 0),
    ],
)
def test_trimmed_unread_entries_are_counted_where_the_server_allows(info: StreamInfo, mark: Mark, trimmed: int) -> None:
    assert info.trimmed(mark) == trimmed


@pytest.mark.parametrize(
    ("since_ms", "now_ms", "mark"),
    [
        (9, 20, Mark("8-0", 0)),
        (5, 20, Mark(NONE, 7)),
        (11, 20, Mark("10-0", 10)),
        (-(10**9), -(10**8), Mark("10-0", 10)),
    ],
    ids=["some entries", "all entries", "no entries", "ids in the future"],
)
def test_start_at_a_time(since_ms: int, now_ms: int, mark: Mark) -> None:
    assert TEN.mark_at(since_ms, now_ms) == mark


def test_ids_are_compared_as_numbers() -> None:
    info = StreamInfo(first="9-2", last="10-11", length=5, added=5)

    assert not info.ends_before(Mark("10-9", 4))
    assert info.ends_before(Mark("100-0", 4))


@pytest.mark.parametrize(
    ("last", "added", "mark", "same"),
    [
        ("1700000000000-0", 990, Mark("1700000001000-0", 1000), True),
        ("1700000000000-0", 0, Mark("1700000001000-0", 0), True),
        # Rarely an entry, and the newest is lost.
        ("1700000000000-0", 999, Mark("1700090000000-0", 1000), True),
        # As many entries as were read: some of them must be new.
        ("1700000000000-0", 1000, Mark("1700000001000-0", 1000), False),
        ("1-1", 1, Mark("1700000001000-0", 1000), False),
        ("1-1", 0, Mark("1700000001000-0", 0), False),
    ],
)
def test_stream_missing_its_newest_entries_is_not_treated_as_recreated(
    last: str, added: int, mark: Mark, same: bool
) -> None:
    info = StreamInfo(first="1-1", last=last, length=1, added=added)

    assert info.ends_before(mark)
    assert info.lost_newest(mark) is same


@pytest.mark.parametrize(("start", "mark"), [("$", Mark("10-0", 10)), ("0", Mark(NONE, 7)), ("9-0", Mark("9-0", 0))])
def test_start_position_of_a_new_resource(start: str, mark: Mark) -> None:
    assert TEN.mark(start) == mark


@pytest.mark.parametrize(
    "checkpoint",
    [None, b"bytes", [], {"definition": "d", "marks": {"s": "1"}},
     {"definition": "d", "marks": {"s": ["x", 1]}}, {"definition": "d", "marks": 7}],
)  # fmt: skip
def test_invalid_checkpoint_is_ignored(checkpoint: Any) -> None:
    assert StreamPosition.read(checkpoint).marks == {}


def test_position_round_trips_through_its_checkpoint() -> None:
    position = StreamPosition("d", {"s": Mark("1-0", 1), "t": Mark(NONE, 0)})

    assert StreamPosition.read(position.to_json()) == position


@pytest.mark.parametrize("order", ["st", "ts"])
@pytest.mark.parametrize("ahead", ["", "s", "t", "st"])
def test_each_stream_keeps_its_own_start_and_flag(order: str, ahead: str) -> None:
    marks = {"s": Mark("5-0", 5, "s" in ahead), "t": Mark("9-0", 7, "t" in ahead)}
    position = StreamPosition("d", {stream: marks[stream] for stream in order}, "p", 1, {"s": "1-0", "t": "2-0"})

    saved: Any = position.to_json()
    reordered = {**saved, "marks": dict(reversed(saved["marks"].items()))}

    assert StreamPosition.read(saved) == StreamPosition.read(reordered) == position


@pytest.mark.parametrize("order", ["st", "ts"])
@pytest.mark.parametrize(("moved", "kept"), [("s", "t"), ("t", "s")])
def test_new_id_leaves_the_other_stream_and_the_primary(order: str, moved: str, kept: str) -> None:
    marks, starts = {"s": Mark("5-0", 5), "t": Mark("9-0", 7)}, {"s": "1-0", "t": "2-0"}
    position = StreamPosition("d", {stream: marks[stream] for stream in order}, "p", 1, starts)

    after = position.with_ids({moved: "20-0"})

    assert after == StreamPosition("", {moved: Mark("20-0", 0, is_ahead=True), kept: marks[kept]}, "p", 1, starts)
