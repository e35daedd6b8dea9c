"""The parsers, compared with a literal transcription of the standard at any chunk boundary."""

import itertools
import re
import tracemalloc
from collections.abc import Iterable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pydrm.handlers.http_stream.parsing import NdjsonParser, Parser, SseParser

BOM = b"\xef\xbb\xbf"
PIECES = [
    *[b"data", b"data:", b"data: ", b"id", b"id: ", b"event:", b"retry: ", b"Data:", b":", b" ", b"7", b"x", b"\0"],
    *[b"\n", b"\r", b"\r\n", b"\n\n", b"\r\r", b"\ndata: y\n\n", BOM, b"\xff", b"\xe2\x82", b"\x0b", b"\x0c", b"\x1c"],
    *[text.encode() for text in ("\u20ac", "\u2028", "\x85", "\u0663")],
]
STREAMS = st.lists(st.sampled_from(PIECES), max_size=40).map(b"".join)
CUTS = st.sets(st.integers(0, 150)) | st.just(set(range(300)))


def by_the_standard(stream: bytes) -> tuple[list[tuple[str, str, str]], str, int | None]:
    """Return the events, the last event ID and the reconnection time: WHATWG HTML, section 9.2.6."""
    events, data, kind, id_buffer, last_id, retry = [], "", "", "", "", None
    for line in re.split("\r\n|\r|\n", stream.decode(errors="replace").removeprefix("\ufeff"))[:-1]:
        name, _, value = line.partition(":")
        value = value.removeprefix(" ")
        if not line:
            last_id = id_buffer
            if data:
                events.append((data[:-1], kind or "message", last_id))
            data = kind = ""
        elif name == "event":
            kind = value
        elif name == "data":
            data += value + "\n"
        elif name == "id" and "\0" not in value:
            id_buffer = value
        elif name == "retry" and re.fullmatch("[0-9]+", value):
            retry = int(value[:12])
    return events, last_id, retry


def parsed(
    parser: Parser, stream: bytes, cuts: Iterable[int] = (), *, ends: bool = True
) -> list[tuple[bytes | None, str, str]]:
    events = []
    for start, end in itertools.pairwise(sorted({0, len(stream), *(cut for cut in cuts if cut < len(stream))})):
        events += parser.feed(stream[start:end])
        if parser.too_large:
            return events
    return events + parser.end(is_complete=True) if ends else events


@pytest.mark.slow
@settings(max_examples=400)
@given(STREAMS, CUTS)
def test_events_are_parsed_as_the_standard_says_at_any_chunk_boundary(stream: bytes, cuts: set[int]) -> None:
    parser = SseParser(1000)

    found = parsed(parser, stream, cuts, ends=False)

    events = [(data.decode(errors="replace"), kind, id) for data, kind, id in found if data is not None]
    assert (events, found[-1][2] if found else "", parser.retry_ms) == by_the_standard(stream)


@pytest.mark.slow
@settings(max_examples=200)
@given(st.sampled_from([SseParser, NdjsonParser]), STREAMS, CUTS, st.integers(1, 30))
def test_the_size_limit_does_not_depend_on_the_chunks(
    kind: type[Parser], stream: bytes, cuts: set[int], size_max: int
) -> None:
    whole, split = kind(size_max), kind(size_max)

    assert parsed(whole, stream + b"\n") == parsed(split, stream + b"\n", cuts)
    assert whole.too_large == split.too_large


def test_an_event_that_ends_with_cr_is_dispatched_without_waiting_for_more() -> None:
    assert SseParser(10, "3").feed(BOM + b"data:a\rdata\r\r") == [(b"a\n", "message", "3")]


@pytest.mark.parametrize(
    ("last_id", "rest", "is_complete", "data"),
    [
        ("", b"data: text", True, b"text"),
        ("", b"data: text", False, None),
        ("", b"data: 12", False, None),
        ("", b"data: [1]\r", False, b"[1]"),
        ("", b"data: [1]\nevent: pu", False, None),
        ("7", b"id: 8\ndata: [1]", False, b"[1]"),
        ("7", b"data: [1]", False, None),
        ("7", b"data: [1]\nid: 8", False, None),
    ],
)
def test_last_event_needs_no_blank_line_if_it_is_evidently_whole(last_id, rest, is_complete, data) -> None:
    parser = SseParser(100, last_id)

    found = parser.feed(rest) + parser.end(is_complete=is_complete)

    assert ([event[0] for event in found], parser.is_cut_off) == ([data] if data else [], not data)


def test_lines_skip_keepalives_and_the_last_needs_no_line_break() -> None:
    found = parsed(NdjsonParser(10), BOM + b'1\r\n\r\n \n"a\rb"\n3', range(20))

    assert [data for data, _, _ in found] == [b"1", b'"a\rb"', b"3"]


@pytest.mark.parametrize(
    ("kind", "stream"),
    [(SseParser, b"data: 12345\n\ndata: 12\ndata: 345\n\ndata: 1\n\n"), (NdjsonParser, b"12345\r\n123456\n1\n")],
)
def test_events_up_to_the_limit_are_returned_and_none_after_a_larger_one(kind: type[Parser], stream: bytes) -> None:
    parser = kind(5)

    assert [data for data, _, _ in parsed(parser, stream)] == [b"12345"]
    assert parser.too_large


@pytest.mark.parametrize("kind", [SseParser, NdjsonParser])
def test_a_long_line_is_neither_copied_for_each_chunk_nor_buffered_beyond_the_limit(kind: type[Parser]) -> None:
    parser = kind(1_001_000)
    parser.feed(b":" * 1_000_000)
    parser.feed(b":")  # makes the buffer allocate spare room

    tracemalloc.start()
    try:
        for _ in range(100):
            parser.feed(b":")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert (peak < 500_000, parser.too_large) == (True, False)
    parser.feed(b":" * 1000)
    assert parser.too_large
