"""
This version decides like each release while that release's protocol is active, so both can run in one cluster.

`stored/RELEASE.log.xz` has the entries of a long random log, each with the last 32 bits of the digest that the release
had after it. A node whose digest differs stops.
"""

import lzma

import msgspec
import pytest

from pydrm.core.codec import decode_entry
from pydrm.core.machine import apply
from pydrm.core.state.state import State
from tests.scenarios.compatibility.stored_cluster import RELEASES, STORED


@pytest.mark.slow
@pytest.mark.parametrize("release", RELEASES)
def test_each_entry_of_a_log_changes_the_state_as_it_did_in_the_released_version(release):
    log = lzma.decompress((STORED / f"{release}.log.xz").read_bytes())
    state = State()

    for number, (entry, digest) in enumerate(msgspec.msgpack.decode(log, type=list[tuple[bytes, int]]), start=1):
        for request in decode_entry(entry):
            outcome = apply(state, request)
        assert state.digest & 0xFFFFFFFF == digest, f"entry {number}: {outcome}"

    assert len(state.records) > 50
    assert state.settings.protocol == RELEASES[release]
