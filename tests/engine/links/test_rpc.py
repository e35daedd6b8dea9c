"""
RPC between nodes: routing, outcomes, and not delaying Raft messages.

Messages are split into frames and reassembled safely, whatever a peer sends.
"""

import asyncio
from itertools import combinations

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from pydrm.engine.links import rpc
from pydrm.engine.links.frames import Append, RpcChunk
from pydrm.engine.links.rpc import (
    CHUNK_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    Assembly,
    Rpc,
    RpcMessage,
    check_chunk,
    pieces,
)
from pydrm.errors import Unavailable
from tests.engine.links.wires import Clock, Wires
from tests.engine.loops import on_a_loop
from tests.support.waiting import until

SIZES = [0, 1, CHUNK_BYTES_MAX - 1, CHUNK_BYTES_MAX, CHUNK_BYTES_MAX + 1, MESSAGE_BYTES_MAX]


async def unsent(answer: asyncio.Future[bytes]) -> bool:
    with pytest.raises(Unavailable) as error:
        await answer
    return error.value.unsent


@on_a_loop
async def test_linked_node_is_queried_directly():
    wires = Wires("a", "b", "c")

    assert await wires.offices["a"].ask("c", b"hi") == b"re: hi"
    assert [(source, target) for source, target, _ in wires.carried] == [("a", "c"), ("c", "a")]


@on_a_loop
async def test_unlinked_node_is_queried_through_the_leader():
    wires = Wires("a", "b", "c", "d")
    wires.cut.add(frozenset("ad"))

    assert await wires.offices["a"].ask("d", b"hi") == b"re: hi"
    assert [(source, target) for source, target, _ in wires.carried] == [("a", "b"), ("b", "d"), ("d", "b"), ("b", "a")]


@on_a_loop
async def test_any_peer_relays_if_no_leader_is_reachable():
    wires = Wires("a", "b", "c", "d")
    wires.cut |= {frozenset("ad"), frozenset("ab")}

    assert await wires.offices["a"].ask("d", b"hi") == b"re: hi"


@on_a_loop
async def test_message_is_relayed_only_once():
    """This prevents loops: b is between a and d, and has lost its link to d."""
    wires = Wires("a", "b", "c", "d")
    wires.cut |= {frozenset("ad"), frozenset("bd")}

    assert await unsent(wires.offices["a"].ask("d"))
    assert not any(target == "c" for _, target, _ in wires.carried)


@on_a_loop
async def test_call_without_any_link_fails_as_not_sent():
    wires = Wires("a", "b")
    wires.cut.add(frozenset("ab"))

    assert await unsent(wires.offices["a"].ask("b"))


@on_a_loop
async def test_missing_reply_gives_an_unknown_outcome_after_the_deadline():
    wires = Wires("a", "b")
    wires.offices["b"].silent = True

    assert not await unsent(wires.offices["a"].ask("b", timeout_s=0.1))


@on_a_loop
async def test_late_reply_is_dropped():
    wires = Wires("a", "b")
    b = wires.offices["b"]
    b.silent = True
    assert not await unsent(wires.offices["a"].ask("b", timeout_s=0.1))

    b.post.respond(b.questions[0], b"late")
    b.silent = False

    assert await wires.offices["a"].ask("b", b"next") == b"re: next"


@on_a_loop
async def test_link_loss_immediately_gives_its_calls_an_unknown_outcome():
    wires = Wires("a", "b")
    wires.offices["b"].silent = True
    response = wires.offices["a"].ask("b", timeout_s=1000)
    await until(lambda: wires.offices["b"].questions)

    wires.lose("a", "b")

    assert not await unsent(response)


@on_a_loop
async def test_reply_takes_another_route_if_its_link_is_lost():
    wires = Wires("a", "b", "c")
    c = wires.offices["c"]
    c.silent = True
    wires.cut.add(frozenset("ac"))
    response = wires.offices["a"].ask("c", timeout_s=1000)
    await until(lambda: c.questions)
    wires.cut.discard(frozenset("ac"))
    wires.lose("b", "c")

    c.post.respond(c.questions[0], b"by another way")

    assert await response == b"by another way"


@on_a_loop
async def test_only_the_queried_node_can_reply():
    wires = Wires("a", "b", "c")
    wires.offices["b"].silent = True
    response = wires.offices["a"].ask("b", timeout_s=0.2)
    await until(lambda: wires.offices["b"].questions)
    number = wires.offices["b"].questions[0].number

    wires.offices["a"].post.receive("c", RpcChunk("c", "a", number, True, 2, 0, b"no"))

    assert not await unsent(response)


@on_a_loop
async def test_reply_to_an_earlier_process_is_ignored():
    wires = Wires("a", "b")
    wires.offices["b"].silent = True
    wires.offices["a"].ask("b").cancel()
    await until(lambda: wires.offices["b"].questions)
    old = wires.offices["b"].questions[0].number

    restarted = Rpc(
        "a",
        "another-nonce",
        wires.offices["a"],
        linked=list,
        is_linked=lambda peer: False,
        leader=lambda: None,
        clock=Clock(),
        deliver=print,
    )

    assert abs(restarted._number - old) > 2**20


@on_a_loop
async def test_large_messages_are_chunked_and_interleaved():
    """A Raft frame sent meanwhile waits for one chunk, not for the whole message."""
    wires = Wires("a", "b")
    heartbeat = Append(1, 0, 0, 0, ())
    response = wires.offices["a"].ask("b", b"x" * (MESSAGE_BYTES_MAX - 4))
    wires.carried.append(("a", "b", heartbeat))

    assert len(await response) == MESSAGE_BYTES_MAX
    sent = [frame for source, _, frame in wires.carried if source == "a"]
    assert sent.index(heartbeat) == 1
    assert max(len(frame.data) for frame in sent if isinstance(frame, RpcChunk)) == CHUNK_BYTES_MAX


@on_a_loop
async def test_relaying_a_chunk_does_not_scan_all_links():
    """There may be fifty links, and a message has many chunks."""
    wires = Wires("a", "b", "c", "d")
    wires.cut.add(frozenset("ad"))

    assert len(await wires.offices["a"].ask("d", b"x" * (MESSAGE_BYTES_MAX - 4))) == MESSAGE_BYTES_MAX

    assert wires.listed == 0


@on_a_loop
async def test_messages_wait_while_the_write_buffer_is_full():
    wires = Wires("a", "b")
    wires.full.add("b")
    response = wires.offices["a"].ask("b")
    await asyncio.sleep(0.05)
    assert wires.carried == []

    wires.full.clear()

    assert await response == b"re: ?"


@on_a_loop
async def test_the_queue_for_a_slow_peer_is_bounded():
    wires = Wires("a", "b")
    wires.full.add("b")
    responses = [wires.offices["a"].ask("b", b"x" * 1_000_000, timeout_s=0.1) for _ in range(20)]

    assert 5 < sum([await unsent(response) for response in responses]) < 15


@on_a_loop
async def test_pending_calls_to_an_unresponsive_node_are_bounded(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(rpc, "OUTSTANDING_MAX", 5)
    wires = Wires("a", "b")
    b = wires.offices["b"]
    b.silent = True

    responses = [wires.offices["a"].ask("b", timeout_s=0.3) for _ in range(8)]

    assert sum([await unsent(response) for response in responses]) == 3
    assert len(b.questions) == 5
    b.silent = False
    for question in b.questions:
        b.post.respond(question, b"now")
    assert await wires.offices["a"].ask("b") == b"re: ?"


@on_a_loop
async def test_a_caller_that_waits_gets_the_error_with_which_the_node_stops():
    wires = Wires("a", "b")
    wires.offices["b"].silent = True
    response = wires.offices["a"].ask("b")

    wires.offices["a"].post.stop(Unavailable("this node was stopped"))

    with pytest.raises(Unavailable, match="stopped"):
        await response


@on_a_loop
async def test_all_nodes_can_query_each_other_concurrently():
    wires = Wires("a", "b", "c", "d")
    wires.cut.add(frozenset("cd"))

    pairs = [pair for one in combinations("abcd", 2) for pair in (one, one[::-1])]
    responses = [wires.offices[one].ask(other, f"{one}{other}{n}".encode()) for one, other in pairs for n in range(20)]

    assert await asyncio.gather(*responses) == [
        f"re: {one}{other}{n}".encode() for one, other in pairs for n in range(20)
    ]


def letter(size: int, number: int = 1, **fields: object) -> RpcMessage:
    return RpcMessage(
        **{"origin": "a", "to": "b", "number": number, "is_response": False, "payload": b"x" * size, **fields}
    )


@pytest.mark.parametrize("size", SIZES)
def test_message_of_any_size_is_reassembled(size: int):
    whole = letter(size, is_response=True, problem="" if size else "no way")
    assembly = Assembly()

    cut = list(pieces(whole))
    for piece in cut:
        check_chunk(piece)
    results = [assembly.add("a", piece, now=0) for piece in cut]

    assert results == [None] * (len(cut) - 1) + [whole]
    assert max(len(piece.data) for piece in cut) <= CHUNK_BYTES_MAX


def test_chunks_of_several_messages_can_interleave():
    one, other = letter(100_000, 1), letter(100_000, 2)
    assembly = Assembly()

    results = [
        assembly.add("a", piece, now=0) for pair in zip(pieces(one), pieces(other), strict=True) for piece in pair
    ]

    assert results == [None, None, one, other]


def test_message_with_a_lost_chunk_is_dropped():
    first, _, third, *rest = pieces(letter(4 * CHUNK_BYTES_MAX))
    assembly = Assembly()

    assert [assembly.add("a", piece, now=0) for piece in (first, third, *rest)] == [None] * 3


def test_chunk_from_another_link_is_not_merged():
    first, second = pieces(letter(2 * CHUNK_BYTES_MAX))
    assembly = Assembly()
    assembly.add("a", first, now=0)

    assert assembly.add("c", second, now=0) is None
    assert assembly.add("a", second, now=0) is None


def test_incomplete_messages_are_dropped_with_their_link():
    first, second = pieces(letter(2 * CHUNK_BYTES_MAX))
    assembly = Assembly()
    assembly.add("a", first, now=0)

    assembly.unlinked("a")

    assert assembly.add("a", second, now=0) is None


def test_unfinished_messages_use_only_their_senders_quota():
    assembly = Assembly()
    for number in range(8):
        assembly.add("a", next(pieces(letter(MESSAGE_BYTES_MAX, number))), now=0)

    with pytest.raises(OverflowError):
        assembly.add("a", next(pieces(letter(MESSAGE_BYTES_MAX, 8))), now=0)

    assert assembly.add("c", next(pieces(letter(MESSAGE_BYTES_MAX, origin="c"))), now=0) is None


@pytest.mark.parametrize(
    "changed",
    [
        {"size": MESSAGE_BYTES_MAX + 1},
        {"size": 2**40},
        {"size": -1},
        {"offset": -1},
        {"offset": 3},
        {"offset": 2**62},
        {"data": b""},
        {"data": b"x" * (CHUNK_BYTES_MAX + 1), "size": CHUNK_BYTES_MAX + 1},
        {"origin": ""},
        {"to": "n" * 65},
        {"problem": "p" * 201},
    ],
)
def test_invalid_chunk_is_rejected(changed: dict[str, object]):
    piece = RpcChunk("a", "b", 1, False, 4, 0, b"abcd")
    check_chunk(piece)

    with pytest.raises(ValueError, match=r"message|chunk|name|error text"):
        check_chunk(msgspec.structs.replace(piece, **changed))


@pytest.mark.costly
@given(
    st.lists(
        st.builds(
            RpcChunk,
            st.sampled_from("ab"),
            st.just("b"),
            st.integers(0, 2),
            st.booleans(),
            st.integers(0, 8),
            st.integers(0, 8),
            st.binary(max_size=8),
        )
    )
)
def test_reassembled_message_always_has_its_declared_length(sent: list[RpcChunk]):
    assembly = Assembly()
    for piece in sent:
        try:
            check_chunk(piece)
        except ValueError:
            continue
        whole = assembly.add("a", piece, now=0)
        assert whole is None or len(whole.payload) == piece.size
