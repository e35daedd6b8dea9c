"""Which removals of a source keep the checkpoint, in a simulated cluster of one node."""

import asyncio

import pytest

from pydrm import InvalidResource, Resource, Temporary
from pydrm.core.commands.resources import RemoveResources
from pydrm.handlers.fields.reader import FieldReader
from pydrm.sources import writer
from pydrm.sources.options import SourceOptions
from pydrm.testing.simulation import SimulatedCluster
from pydrm.testing.simulation.listing import STABLE
from tests.sources.scripted import entries, fed
from tests.support.waiting import until


def unlist(cluster: SimulatedCluster, *ids: str) -> None:
    cluster.listing.serial += 1
    for id in ids:
        cluster.listing.past[id].append((cluster.listing.serial, False))


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    ("fields", "later_s", "first_s"),
    [({}, 86400, 86400), ({"keep_checkpoints": 0}, None, 3600), ({"keep_checkpoints": 90}, 90, 3600)],
)
def test_duration_depends_on_the_field_and_on_the_first_fetch(fields: dict, later_s: int | None, first_s: int):
    *others, later, first = STABLE
    with SimulatedCluster(1, nodes=1) as cluster:
        cluster.run(1.0)
        source = {**cluster.source().to_dict(), **fields}
        cluster.add(Resource.from_dict(source), via="a")
        cluster.run(1.0)
        unlist(cluster, later)
        cluster.run(1.0)

        # The source restarts. The guard withholds the removals of its first list, so the next one counts as the first.
        cluster.list_lies("short")
        cluster.add(Resource.from_dict({**source, "poll": 0.2}), via="a")
        cluster.run(1.0)
        unlist(cluster, first)
        cluster.list_works()
        cluster.run(1.0)

        state = cluster.nodes["a"].state
        assert state is not None
        durations = {id: kept.duration_s for id, kept in state.kept.items()}
        assert (durations.get(later), durations.get(first)) == (later_s, first_s)
        assert sorted(state.ownership.owned_by(source["id"])) == sorted(others)


@pytest.mark.parametrize("value", [-1, "soon", "31d", True])
def test_invalid_duration_is_rejected(value: object):
    with pytest.raises(InvalidResource, match=r"keep_checkpoints.*must be a duration of up to 30 days"):
        SourceOptions.read(FieldReader(Resource("s", kind="source.http", keep_checkpoints=value)), poll_s=60)


@pytest.mark.parametrize(("protocol", "keep_s"), [(3, 0), (4, 3600)])
def test_duration_is_only_proposed_from_protocol_4(protocol: int, keep_s: int, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(writer, "protocol_active", lambda settings, needed: needed <= protocol)

    async def scenario() -> None:
        _, reach, script, held = fed(entries("r1", "r2", "r3"), keep_checkpoints=3600)
        await held.until_open()
        # No node releases r3 here, so each further list would remove it again.
        script.answers = [entries("r1", "r2"), Temporary("no further list")]
        await until(lambda: isinstance(reach.proposed[-1], RemoveResources))
        await held.release()

        assert [command.keep_s for command in reach.proposed if isinstance(command, RemoveResources)] == [keep_s]

    asyncio.run(scenario())
