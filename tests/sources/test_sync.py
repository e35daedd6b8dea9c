"""One hold of a source, against the real state machine without a cluster around it."""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise

import pytest

from pydrm import Resource
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import AddResources
from pydrm.core.state.records.assignments import Condition
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.resource import Json
from pydrm.core.state.responses import CommandResponse
from pydrm.engine import definition_of
from pydrm.errors import Temporary
from pydrm.manager.definitions import PART_DEFINITIONS_MAX
from pydrm.sources.fetching import FetchedList
from pydrm.sources.http.origin import HttpOrigin
from pydrm.system.clock import SystemClock
from pydrm.system.incremental_free import PART_MAX
from pydrm.testing.held.handle import Held
from tests.core.build import current_cluster
from tests.core.timed_cluster import timed_cluster
from tests.sources.build import entry, run_scenario
from tests.sources.scripted import Reach, Scripted, entries, fed, feed, kind, there, under_management
from tests.support.waiting import until


class Versioned(Scripted):
    """An origin whose lists have validators that depend on their content."""

    async def fetch(self, known: Mapping[str, Json]) -> FetchedList | None:  # type: ignore[override]
        list = (await super().fetch(known)).entries
        version = repr(list)
        return None if known.get("version") == version else FetchedList(list, {"version": version})


def definitions(commands: Sequence[Command]) -> Iterator[Definition]:
    for command in commands:
        if isinstance(command, AddResources):
            yield from command.definitions


def test_source_reports_open_once_after_the_list_is_applied() -> None:
    """It does not report again on each fetch, because failures are judged by how long it has been open."""

    async def scenario() -> None:
        machine, _, script, held = fed(entries("r1", "r2"))
        await held.until_open()
        assert there(machine) == ["r1", "r2"]
        await until(lambda: script.fetched > 5)

        assert held.told == [(Condition.OPEN, "")]
        await held.release()

    run_scenario(scenario)


def test_nothing_is_proposed_when_nothing_changed() -> None:
    async def scenario() -> None:
        _, reach, script, held = fed(entries("r1", "r2"))
        await held.until_open()
        await until(lambda: script.fetched > 5)

        assert len(reach.proposed) == 1
        await held.release()

    run_scenario(scenario)


def test_long_list_is_applied_in_batches() -> None:
    async def scenario() -> None:
        _, reach, _, held = fed(entries(*(f"r{number}" for number in range(1200))))
        await held.until_open()

        sizes = [len(command.definitions) for command in reach.proposed if isinstance(command, AddResources)]
        assert sizes == [PART_DEFINITIONS_MAX] * (1200 // PART_DEFINITIONS_MAX)
        assert len({*definitions(reach.proposed)}) == 1200
        await held.release()

    run_scenario(scenario)


@pytest.mark.costly
def test_a_long_list_is_freed_in_parts() -> None:
    """All at once, 100,000 entries would keep the event loop busy for many milliseconds."""

    async def scenario() -> None:
        _, _, script, held = fed(entries(*(f"r{number}" for number in range(2 * PART_MAX + 1))), poll=3600)
        sizes = []

        async def watch() -> None:
            while True:
                sizes.append(len(script.newest))
                await asyncio.sleep(0)

        watching = asyncio.create_task(watch())
        await held.until_open()
        await until(lambda: not script.newest)
        watching.cancel()

        assert max(before - after for before, after in pairwise(sizes)) == PART_MAX
        await held.release()

    run_scenario(scenario)


def test_superseded_holder_writes_nothing() -> None:
    """The former holder does not know yet that another node holds the source, but the cluster does."""

    async def scenario() -> None:
        machine, _, script, held = fed(entries("r1"))
        await held.until_open()
        machine.force("feed")
        assert machine.token("feed") > held.hold.token

        script.answers = [entries("r1", "r2")]
        await until(lambda: script.newest == entries("r1", "r2"))
        await asyncio.sleep(0.05)

        assert there(machine) == ["r1"]
        await held.release()

    run_scenario(scenario)


def test_retries_without_quorum() -> None:
    async def scenario() -> None:
        machine, reach, _, held = fed(entries("r1"))
        reach.down = True
        await until(lambda: held.conditions == [Condition.RETRYING])
        assert held.told[0][1] == "was fetched but not applied yet: no majority answered"

        reach.down = False
        await held.until_open()
        assert there(machine) == ["r1"]
        await held.release()

    run_scenario(scenario)


def test_first_fetch_is_retried_until_max_retry_and_then_fails() -> None:
    """The agent may then give the source to another node."""

    async def scenario() -> None:
        _, _, script, held = fed(Temporary("it is away"), max_retry=0.2)
        await until(lambda: held.told[-1:] == [(Condition.RETRYING, "cannot be fetched: it is away")])
        await until(lambda: script.fetched > 3)

        script.answers = [entries("r1")]
        await held.until_open()
        await held.release()

    run_scenario(scenario)


def test_hanging_fetch_is_aborted_at_lease_expiry() -> None:
    """Its socket is shut down; nothing of it is left, and nothing was written."""

    async def scenario() -> None:
        gone = asyncio.Event()

        async def hang(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            while await reader.read(1000):
                pass
            gone.set()
            writer.close()

        async with await asyncio.start_server(hang, "127.0.0.1", 0) as server:
            port = server.sockets[0].getsockname()[1]
            machine = current_cluster("a", checked=False)
            resource = Resource("feed", kind="source.http", url=f"http://127.0.0.1:{port}/")
            machine.do(AddResources((definition_of(resource),)))
            reach = Reach(machine)
            held = Held(kind(HttpOrigin(SystemClock()), reach), resource, token=machine.token("feed"))
            await until(lambda: any(held.fence._handles.values()))
            await asyncio.sleep(0.05)

            await held.end_lease()

            await asyncio.wait_for(gone.wait(), 5)
            assert (held.task.done(), reach.proposed) == (True, [])

    run_scenario(scenario)


def test_max_retry_does_not_override_the_servers_retry_delay() -> None:
    """The error for the agent has the time before which no node may fetch."""

    async def scenario() -> None:
        _, _, script, held = fed(Temporary("it is busy", delay=600), max_retry=0)
        await until(lambda: held.conditions == [Condition.RETRYING])
        await asyncio.sleep(0.2)

        assert script.fetched == 1
        assert held.handle.next_try_ms > 0
        await held.release()

    run_scenario(scenario)


def test_partly_applied_list_is_rewritten_after_being_reverted() -> None:
    """The server is back at the former list, but the cluster has some changes of the one in between."""

    async def scenario() -> None:
        machine = current_cluster("a", "b", checked=False)
        resource = feed()
        machine.do(AddResources((definition_of(resource),)))
        before = [entry("r1"), entry("r2"), entry("r3")]
        reach, script = Reach(machine), Versioned(before)
        held = Held(kind(script, reach), resource, token=machine.token("feed"))
        await held.until_open()

        reach.down_after = 1
        script.answers = [[entry("r1", color="red"), entry("r3")]]
        await until(lambda: reach.down)
        assert there(machine) == ["r1", "r2", "r3"]
        assert under_management(machine, "r1") == entry("r1", color="red")
        fetched = script.fetched
        script.answers = [before]
        await until(lambda: script.fetched > fetched)
        reach.down = False
        await until(lambda: held.told[-1] == (Condition.OPEN, ""))

        assert under_management(machine, "r1") == entry("r1")
        await held.release()

    run_scenario(scenario)


def test_next_holder_withholds_the_same_removals() -> None:
    """Without the saved baseline, the additions of a wrong list would let it pass the guard on the next node."""

    async def scenario() -> None:
        machine = timed_cluster()
        resource = feed()
        machine.do(AddResources((definition_of(resource),)))
        reach, script = Reach(machine), Scripted(entries("r1", "r2", "r3"))
        first = Held(kind(script, reach), resource, token=machine.token("feed"))
        await first.until_open()
        propose, saved = reach.propose, []

        async def note_checkpoint(command: Command, *, timeout: float) -> CommandResponse:
            saved.append(first.checkpoint)  # all that survives if the node crashes after this command
            return await propose(command, timeout=timeout)

        reach.propose = note_checkpoint
        script.answers = [entries(*(f"wrong{number}" for number in range(20)))]
        await until(lambda: len(there(machine)) == 23)
        await first.release()

        second = Held(kind(script, reach), resource, token=machine.token("feed"), checkpoint=saved[0])
        fetched = script.fetched
        await until(lambda: script.fetched > fetched + 1)

        assert {type(command) for command in reach.proposed} == {AddResources}
        await second.release()

    run_scenario(scenario)
