"""
Every Python version computes the same state from the same log. `unicode_log.py` names the known exception.

Don't mark this as `pure` or `slow`, because each version's tox environment must run it.
"""

import lzma

import msgspec
import pytest

from pydrm.core.codec import decode_entry
from pydrm.core.command_table import COMMANDS
from pydrm.core.machine import apply
from pydrm.core.state.state import State
from tests.core.build import through_bytes
from tests.scenarios.compatibility.stored_cluster import RELEASES
from tests.scenarios.compatibility.unicode_log import PATH, RARE_COMMANDS, digest_of


@pytest.mark.costly
@pytest.mark.parametrize("snapshot_interval", [None, 50], ids=["whole log", "from snapshots"])
def test_each_entry_gives_the_stored_digest(snapshot_interval: int | None):
    log = msgspec.msgpack.decode(lzma.decompress(PATH.read_bytes()), type=list[tuple[bytes, int]])
    state, covered = State(), set()

    for number, (entry, digest) in enumerate(log, start=1):
        if snapshot_interval and number % snapshot_interval == 0:
            state = through_bytes(state)
        [request] = decode_entry(entry)
        outcome = apply(state, request)
        assert (digest_of(state), outcome.bug) == (digest, None), f"entry {number}: {request!a}"
        if outcome.changes:
            covered.add(type(request.command))

    # The decisions of an unreleased protocol may still change, so its commands needn't be in the log yet.
    settled = {command for command, row in COMMANDS.items() if row.protocol <= max(RELEASES.values())}
    assert covered >= settled - RARE_COMMANDS, "generate the log again"
