"""
Shrinks the limits of the engine and of the simulated machines, so that a megabyte is a large backlog.

Sizes and bandwidths shrink by the same factor, so every transfer takes as long as a real one.
"""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from unittest import mock

from msgspec.structs import replace

from pydrm.core import snapshot
from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.links import link
from pydrm.engine.raft import messages, raft
from pydrm.engine.requests import proposals, submitter, window
from pydrm.engine.snapshots import snapshotter, transfer
from pydrm.testing.simulation import network
from pydrm.testing.simulation.disk import SimDisk

SCALE = 64

_SHRUNK = {
    messages: ["_PART_BYTES_MAX"],
    proposals: ["_RETRY_BYTES"],
    raft: ["_APPLY_BYTES_PER_TICK", "_UNSENT_BYTES_MAX"],
    snapshot: ["_CHUNK_BYTES"],
    snapshotter: ["_SYNC_BYTES"],
    submitter: ["_ENTRY_BYTES_TARGET"],
    transfer: ["PIECE_BYTES"],
    window: ["_BYTES_MIN", "_BYTES_INITIAL", "_BYTES_MAX"],
}
# A run has to publish several times as much as these, so they shrink further to keep it short.
_SHRUNK_FURTHER = {link: ["_QUEUE_BYTES_MAX"], snapshotter: ["_TAIL_IN_USE_BYTES_MAX", "_TAIL_UNSENT_BYTES"]}
_SOCKET_BYTES = 256 * 1024


@contextmanager
def shrunk_limits() -> Iterator[None]:
    """Shrink the limits for the whole process, and restore them afterwards."""
    with ExitStack() as stack:

        def patch(owner: object, name: str, value: object) -> None:
            stack.enter_context(mock.patch.object(owner, name, value))

        for limits, factor in ((_SHRUNK, SCALE), (_SHRUNK_FURTHER, 4 * SCALE)):
            for module, names in limits.items():
                for name in names:
                    patch(module, name, getattr(module, name) // factor)
        patch(raft, "_TIMING", replace(raft._TIMING, message_bytes=raft._TIMING.message_bytes // SCALE))
        for name in ("segment_bytes", "log_bytes", "tail_bytes"):
            patch(SimDisk, name, getattr(LocalDisk, name) // SCALE)
        patch(network, "_IN_FLIGHT_BYTES_MAX", _SOCKET_BYTES // SCALE)
        yield
