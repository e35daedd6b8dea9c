"""An offer that arrives during a transfer. The disk is real, because the transfers share a file name."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor, Future
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from pydrm.engine.disk.local_disk import LocalDisk
from pydrm.engine.disk.snapshots import Snapshots, snapshots_in
from pydrm.engine.links.frames import Frame, SnapshotOffer, SnapshotPiece, SnapshotWant
from pydrm.engine.snapshots.transfer import SnapshotReceiver
from tests.engine.loops import on_a_loop

CONTENT = b"abcdefgh"
OFFER = SnapshotOffer(1, 9, 1, len(CONTENT))
PIECES = [SnapshotPiece(1, 9, 0, CONTENT[:4]), SnapshotPiece(1, 9, 4, CONTENT[4:])]


class Follower(Executor):
    """A receiver, and its disk thread, which writes only when the test says so."""

    def __init__(self, directory: Path) -> None:
        self.sent: list[tuple[str, Frame]] = []
        self.complete: list[tuple[str, int]] = []
        self.receiver = SnapshotReceiver(
            Snapshots(directory, LocalDisk()),
            self,
            lambda leader, frame: self.sent.append((leader, frame)),
            complete=lambda leader, offer: self.complete.append((leader, offer.term)),
        )
        self._directory = directory
        self._writes: list[tuple[Future[None], Callable[[], None]]] = []

    def submit(self, work: Callable[..., None], /, *arguments: object) -> Future[None]:
        self._writes.append((Future(), partial(work, *arguments)))
        return self._writes[-1][0]

    async def write(self) -> None:
        """Finish the pending write, and check what a restart after a crash would find."""
        future, work = self._writes.pop()
        future.set_result(work())
        for _ in range(3):
            await asyncio.sleep(0)
        assert self.stored in ([], [CONTENT])

    async def receive(self, leader: str, pieces: list[SnapshotPiece]) -> None:
        for piece in pieces:
            self.receiver.arrived(leader, piece)
            await self.write()

    @property
    def stored(self) -> list[bytes]:
        return [snapshot.path.read_bytes() for snapshot in snapshots_in(self._directory, LocalDisk())]


async def writing_piece(number: int, directory: Path) -> Follower:
    follower = Follower(directory)
    follower.receiver.offered("a", OFFER)
    await follower.receive("a", PIECES[:number])
    follower.receiver.arrived("a", PIECES[number])
    follower.sent.clear()
    return follower


@pytest.mark.parametrize("number", [0, 1], ids=["first piece", "last piece"])
@on_a_loop
async def test_offer_of_another_leader_during_a_write_starts_over(number: int, tmp_path: Path):
    follower = await writing_piece(number, tmp_path)

    follower.receiver.offered("b", OFFER)
    await follower.write()
    await follower.receive("b", PIECES)

    assert follower.sent == [("b", SnapshotWant(1, 9, 0)), ("b", SnapshotWant(1, 9, 4))]
    assert follower.complete == [("b", 1)]
    assert follower.stored == [CONTENT]
    assert len(LocalDisk().names(tmp_path)) == 1


@pytest.mark.parametrize(("number", "wanted"), [(0, [("a", SnapshotWant(2, 9, 4))]), (1, [])])
@on_a_loop
async def test_transfer_continues_when_its_leader_is_elected_again_during_a_write(number, wanted, tmp_path: Path):
    """A leader whose quorum needs this node steps down during each long sync here."""
    follower = await writing_piece(number, tmp_path)

    follower.receiver.offered("a", replace(OFFER, term=2))
    await follower.write()
    await follower.receive("a", PIECES[number + 1 :])

    assert follower.sent == wanted
    assert follower.complete == [("a", 2)]
    assert follower.stored == [CONTENT]


@on_a_loop
async def test_transfer_continues_on_a_new_link(tmp_path: Path):
    follower = await writing_piece(0, tmp_path)
    await follower.write()

    follower.receiver.offered("a", OFFER)
    await follower.receive("a", PIECES[1:])

    assert follower.sent == [("a", SnapshotWant(1, 9, 4))] * 2
    assert follower.stored == [CONTENT]


@pytest.mark.parametrize("change", [{"index": 10}, {"index_term": 2}, {"size": 9}])
@on_a_loop
async def test_offer_of_another_snapshot_starts_over(change, tmp_path: Path):
    follower, offer = await writing_piece(0, tmp_path), replace(OFFER, **change)
    await follower.write()

    follower.receiver.offered("a", offer)

    assert follower.sent[-1] == ("a", SnapshotWant(1, offer.index, 0))
    follower.receiver.abandon()


@on_a_loop
async def test_only_the_last_offer_during_a_write_is_accepted(tmp_path: Path):
    follower = await writing_piece(0, tmp_path)

    follower.receiver.offered("c", OFFER)
    follower.receiver.offered("b", SnapshotOffer(2, 9, 1, len(CONTENT)))
    await follower.write()

    assert follower.sent == [("b", SnapshotWant(2, 9, 0))]
    follower.receiver.abandon()


@on_a_loop
async def test_node_that_stops_during_a_write_accepts_no_offer_and_leaves_no_file(tmp_path: Path):
    follower = await writing_piece(0, tmp_path)

    follower.receiver.offered("b", OFFER)
    follower.receiver.abandon()
    await follower.write()

    assert follower.sent == []
    assert LocalDisk().names(tmp_path) == []
