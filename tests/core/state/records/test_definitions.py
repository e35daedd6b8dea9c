"""Records: a newer version reads records without its new fields, and an older version reads records with them."""

import gc

import msgspec
import pytest
from msgspec import Struct, defstruct

from pydrm.core.state.client_sessions import Floor, Remembered
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import opening_at_b


def one_of_each() -> list[Struct]:
    """Return one record of each type, with every field populated."""
    machine = opening_at_b()
    machine.force("r1")
    state = machine.state
    assert state.settings is not None
    return [
        state.settings,
        machine.record("r2").definition,
        machine.record("r2"),
        machine.assignment("r2"),
        machine.assignment("r1"),
        machine.claim("r2"),
        state.nodes["a"],
        state.audit[1],
        Floor(("a", 1), 7),
        Remembered(("a", 1), 8, Done(missing=("r1",))),
        Remembered(("a", 1), 9, Rejected(Reason.STALE, "why")),
        Done(number=3),
        Done(foreign=("r1",)),
        Definition("r1", "websocket", b"", source="feed"),
        Rejected(Reason.BUG),
    ]


EACH = pytest.mark.parametrize("record", one_of_each(), ids=lambda record: type(record).__name__)


def with_a_field_more(kind: type[Struct]) -> type[Struct]:
    """Return *kind* with one more field, as a later version might have it."""
    config = kind.__struct_config__
    return defstruct(
        kind.__name__,
        [("zone", str, "anywhere")],
        bases=(kind,),
        frozen=True,
        gc=False,
        array_like=config.array_like,
        omit_defaults=config.omit_defaults,
        tag=config.tag,
    )


@EACH
def test_record_round_trip(record: Struct):
    """Uses the snapshot encoding."""
    assert msgspec.msgpack.decode(msgspec.msgpack.encode(record), type=type(record)) == record


@EACH
def test_newer_version_reads_a_record_without_the_added_field(record: Struct):
    """The new field, which must be the last and have a default, then has its default."""
    later = with_a_field_more(type(record))

    read = msgspec.msgpack.decode(msgspec.msgpack.encode(record), type=later)

    assert read.zone == "anywhere"  # type: ignore[attr-defined]
    assert [getattr(read, name) for name in record.__struct_fields__] == list(msgspec.structs.astuple(record))


@EACH
def test_older_version_reads_a_record_with_an_added_field(record: Struct):
    """It does not know the field. That makes no difference as long as the field is not used."""
    newer = with_a_field_more(type(record))(*msgspec.structs.astuple(record), "west")

    assert msgspec.msgpack.decode(msgspec.msgpack.encode(newer), type=type(record)) == record


@EACH
def test_records_are_not_tracked_by_the_gc(record: Struct):
    """There may be a million of each."""
    assert not gc.is_tracked(record)


def test_definitions_share_the_name_of_their_kind():
    """A million resources are of a few kinds, and each is decoded with a string of its own."""
    written = msgspec.msgpack.encode(Definition("r1", "websocket", b""))

    one, other = (msgspec.msgpack.decode(written, type=Definition) for _ in range(2))

    assert one.kind is other.kind
