import zlib
from collections import deque
from enum import StrEnum
from random import Random

import pytest

from pydrm.agent.message_handover.packing import CHUNK_BYTES_MAX, WaitingMessage, is_plain, pack_oldest, unpack
from pydrm.core.state.records.message_chunks import PackedMessages

Side = StrEnum("Side", "buy sell")


def pack_all(values):
    messages, chunks = deque(WaitingMessage("store", value) for value in values), []
    while messages:
        chunks.append(pack_oldest(messages))
    return [chunk and [message.received for message in unpack(chunk)] for chunk in chunks]


def test_stored_form_stays_readable():
    stored = PackedMessages(2, zlib.compress(b"\x92\x93\xa5store\xa1a\xc3\x93\xa5store\xc4\x01b\xc2"))

    assert unpack(stored) == [WaitingMessage("store", "a", has_failed=True), WaitingMessage("store", b"b")]


def test_chunks_are_small_and_in_order():
    assert pack_all(range(1200)) == [[*range(500)], [*range(500, 1000)], [*range(1000, 1200)]]


@pytest.mark.parametrize("odd", [2**64, "\ud800", Random(1).randbytes(CHUNK_BYTES_MAX)], ids=type)
def test_message_that_cannot_be_packed_costs_no_other(odd):
    assert pack_all([1, 2, odd, 3]) == [[1, 2], None, [3]]


@pytest.mark.parametrize("data", [(1,), {1: 2}, [object()], {"side": Side.buy}, {1}, bytearray(b"a")], ids=type)
def test_data_that_would_change_its_type_is_not_plain(data):
    assert not is_plain(data)


def test_json_and_bytes_are_plain_unless_they_contain_themselves():
    data = [{"a": None, "b": [1, 2.5, True, b"c"]}]
    assert is_plain(data)
    assert pack_all([data]) == [[data]]

    data.append(data)

    assert not is_plain(data)
