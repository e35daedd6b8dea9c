"""
`SourceSync`: one run of a source's handler. It fetches the list, compares, writes the changes, waits, and repeats.

All changes are proposed under the source's token. So if a former holder was frozen or cut off and goes on, the cluster
refuses its changes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableSequence, Sequence
from hashlib import blake2b
from typing import Any, Protocol

from pydrm.agent.cluster import Cluster
from pydrm.agent.handles.hold import Hold
from pydrm.agent.reports.backoff import Backoff
from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import AddResources, RemoveResources
from pydrm.core.state.answers import Done, Reason
from pydrm.core.state.records.definitions import Definition
from pydrm.core.state.records.resource import Json, Resource
from pydrm.engine import definition_of
from pydrm.errors import Fenced, InvalidResource, Temporary, Unavailable
from pydrm.handlers.delivery.log_fields import log_fields
from pydrm.handlers.fields.rate_limit_key import held_back_as
from pydrm.sources.diff import Comparison, ImplausibleList, compare, kept_definition
from pydrm.sources.entries import SourceEntries
from pydrm.sources.fetching import FetchedList, Fetcher, FetchFailed, Origin
from pydrm.sources.formats.yaml_loader import Readings
from pydrm.sources.options import SourceOptions
from pydrm.sources.plugin import PluginOrigin
from pydrm.system.clock import Clock, Random
from pydrm.system.incremental_free import free_in_parts
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.sources.holding")

REMOVE_IDS_MAX = 500
READ_BATCH = 25

# A longer list is compared in a thread.
COMPARE_ON_LOOP_MAX = 2000
PROPOSE_TIMEOUT_S = 10.0

# A pause between two commands of a long list, so that others can write to the log.
PART_PAUSE_S = 0.02

# Longer validators are not saved, because they would not fit into the checkpoint.
VALIDATORS_BYTES_MAX = 2048


class DefinitionMaker(Protocol):
    """Makes definitions of resources, as `ResourceManager.add` does."""

    def definition(self, resource: Resource) -> Definition:
        """Check *resource* with its kind on this node, and return its definition. Raises InvalidResource."""

    def parts(self, definitions: Iterable[Definition]) -> Iterator[tuple[Definition, ...]]:
        """Divide *definitions* into as few parts as fit into commands."""


class SourceSync:
    """Make one for each run. It is also the `Api` that plugins get."""

    def __init__(
        self,
        hold: Hold,
        options: SourceOptions,
        fetcher: Fetcher,
        intake: DefinitionMaker,
        cluster: Cluster,
        clock: Clock,
    ) -> None:
        self._hold = hold
        self._options = options
        self._fetcher = fetcher
        self._intake = intake
        self._cluster = cluster
        self._clock = clock
        self._handle = HandleRef(hold.resource.id, 0, hold.token)
        self._meaning = blake2b(definition_of(hold.resource).fields, digest_size=8).hexdigest()
        self._known: Mapping[str, Any] = _mapping(_mapping(hold.last_checkpoint).get(self._meaning))
        self._writing = asyncio.Lock()
        self._soon = asyncio.Event()
        self._said: tuple[bool, str] | None = None

    async def live(self, backoff: Backoff) -> None:
        """Keep the cluster in agreement with the list. Raises Temporary after failing for `max_retry`, and Fenced."""
        opened = False
        failing_since: float | None = None
        while True:
            try:
                if not opened:
                    await self._fetcher.open(self)
                    opened = True
                await self._agree()
            except (FetchFailed, Unavailable) as error:
                now = self._clock.now()
                failing_since = now if failing_since is None else failing_since
                problem, delay_s = _problem(error)
                refused = isinstance(error, FetchFailed) and error.refused
                # A refusal is no reason to ask sooner than when all is well.
                least_s = max(delay_s, self._options.poll_s if refused else 0.0)
                # Another node would be no help without quorum, and must not ask sooner after a refusal.
                self._hold.stays = bool(least_s) or isinstance(error, Unavailable)
                gives_up = now - failing_since >= self._options.max_retry_s
                if gives_up and (delay_s or not refused):
                    # If the server named a time, no node may fetch before it.
                    raise Temporary(problem, delay=least_s or None) from error
                self._report(problem)
                await self._clock.sleep(max(backoff.next_s(), least_s))
                if gives_up:
                    # Another node may be let in, but it must not ask sooner either.
                    raise Temporary(problem) from error
                continue
            except ImplausibleList as doubt:
                self._hold.stays = True
                self._report(f"nothing is changed: {doubt}")
            failing_since = None
            backoff.reset()
            await self._wait()

    async def _agree(self) -> None:
        """Fetch the list once and write the changes. Raises FetchFailed, Unavailable, ImplausibleList and Fenced."""
        self._soon.clear()
        fetched = await self._fetcher.fetch(self._trusted())
        if fetched is None or fetched.entries is None:
            self._ready("")
        else:
            await self._synchronise(fetched, fetched.entries)

    def _trusted(self) -> Mapping[str, Json]:
        """
        Return the validators of the last list, if its resources are still there.

        Otherwise return none: the server would answer "not changed", and missing resources would not be added again.
        """
        validators = _mapping(self._known.get("validators"))
        return validators if self._known.get("owned") == self._owned() else {}

    def _owned(self) -> int:
        return self._cluster.state.ownership.count(self._hold.resource.id)

    async def _synchronise(self, fetched: FetchedList, list: MutableSequence[Any]) -> None:
        entries = await self._read(list)
        async with self._writing:
            comparing = (self._hold.resource.id, entries, self._options, self._cluster.state)
            is_short = len(entries.definitions) + self._owned() <= COMPARE_ON_LOOP_MAX
            plan = compare(*comparing) if is_short else await asyncio.to_thread(compare, *comparing)
            if self._known and (plan.put or plan.remove):
                await self._forget()
            foreign = [*plan.foreign, *await self._put(plan.put), *await self._remove(plan.remove)]
        self._log(plan, entries)
        self._note(fetched.validators if not foreign and not entries.rejected else {}, plan.owned)
        self._ready(_remarks(entries, foreign))
        del plan
        await free_in_parts(entries.definitions)
        await free_in_parts(list)

    async def _read(self, list: Sequence[Any]) -> SourceEntries:
        readings = Readings(list, self._held)
        entries = SourceEntries(self._hold.resource.id, self._options, self._intake.definition, readings)
        for number, entry in enumerate(list, 1):
            entries.add(entry)
            # Ten thousand entries take tenths of a second, so let other handlers run in between.
            if number % READ_BATCH == 0:
                await asyncio.sleep(0)
        return entries

    def _held(self, id: str) -> Definition | None:
        """Return the definition of the resource *id* if this source has brought it."""
        kept = kept_definition(self._cluster.state, id)
        return kept if kept is not None and kept.source == self._hold.resource.id else None

    async def _put(self, definitions: Sequence[Definition]) -> Sequence[str]:
        """Add and update *definitions*. Return the ids that now belong to the app or to another source."""
        foreign: list[str] = []
        for number, part in enumerate(self._intake.parts(definitions)):
            await self._pace(number)
            foreign += (await self._propose(AddResources(part, source=self._handle))).foreign
        return foreign

    async def _remove(self, ids: Sequence[str]) -> Sequence[str]:
        foreign: list[str] = []
        for number, start in enumerate(range(0, len(ids), REMOVE_IDS_MAX)):
            await self._pace(number)
            part = tuple(ids[start : start + REMOVE_IDS_MAX])
            foreign += (await self._propose(RemoveResources(part, self._handle))).foreign
        return foreign

    async def _pace(self, number: int) -> None:
        if number:
            await self._clock.sleep(PART_PAUSE_S)

    async def _propose(self, command: Command) -> Done:
        if not self._hold.valid:
            raise self._fenced()
        answer = await self._cluster.propose(command, timeout=PROPOSE_TIMEOUT_S)
        if isinstance(answer, Done):
            return answer
        if answer.reason in (Reason.STALE, Reason.EXPIRED, Reason.SUPERSEDED):
            raise self._fenced()
        raise Unavailable(f"the cluster refused: {answer.detail or answer.reason.value}")

    def _fenced(self) -> Fenced:
        return Fenced(f"source {self._hold.resource.id!r} is no longer held under token {self._hold.token}")

    async def _wait(self) -> None:
        waits: list[asyncio.Task[object]] = [
            asyncio.ensure_future(wait) for wait in (self._fetcher.wait(self._options.poll_s), self._soon.wait())
        ]
        try:
            done, _ = await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for wait in done:
                wait.result()
        finally:
            for wait in waits:
                wait.cancel()

    # --- the checkpoint and the reports

    def _note(self, validators: Mapping[str, Json], owned: int) -> None:
        """
        Save the validators of the fetched list, for this holder and the next.

        Args:
            owned: How many resources the source owns according to the list. It may own fewer, if the app removed some
                meanwhile.
        """
        if len(repr(validators)) > VALIDATORS_BYTES_MAX:
            validators = {}
        known: dict[str, Json] = {"validators": dict(validators), "owned": owned} if validators else {}
        if known != self._known:
            self._known = known
            self._hold.note_checkpoint({self._meaning: known})

    async def _forget(self) -> None:
        """
        Delete the saved validators, and return when that is committed.

        Called before changes are written. If only some were written, and the server then went back to the former list,
        it would answer "not changed", and those changes would stay.
        """
        await self._hold.checkpoint({self._meaning: {}})
        self._known = {}

    def _ready(self, remarks: str) -> None:
        if self._is_news(True, remarks):
            self._hold.ready(remarks)

    def _report(self, problem: str) -> None:
        if self._is_news(False, problem):
            self._hold.retrying(problem)

    def _is_news(self, works: bool, text: str) -> bool:
        """
        Whether this differs from the last report. Log *text* if so.

        A server that is down for an hour fails a hundred times, and that is reported once.
        """
        if (works, text) == self._said:
            return False
        self._said = (works, text)
        if text:
            logger.warning("%s", text, extra=event("source.problem", log_fields(self._hold)))
        return True

    def _log(self, plan: Comparison, entries: SourceEntries) -> None:
        if plan.put or plan.remove:
            logger.info(
                "the list has %d entries: %d are new or changed, %d are gone",
                len(entries.definitions) + len(entries.rejected),
                len(plan.put),
                len(plan.remove),
                extra=event("source.read", log_fields(self._hold)),
            )

    # --- for plugins

    @property
    def resource(self) -> Resource:
        return self._hold.resource

    async def add(self, *entries: Mapping[str, Any] | Resource) -> None:
        read = await self._read(entries)
        if read.rejected:
            raise InvalidResource(read.rejected[0], resource=next(iter(read.spared), "?"), field="entry")
        async with self._writing:
            await self._put([*read.definitions.values()])

    async def remove(self, *ids: str) -> None:
        async with self._writing:
            await self._remove(ids)

    def fetch_soon(self) -> None:
        self._soon.set()


def _problem(error: FetchFailed | Unavailable) -> tuple[str, float]:
    """Return the text to report, and for how many seconds the server must not be requested."""
    if isinstance(error, FetchFailed):
        return f"cannot be fetched: {error}", error.delay_s
    return f"was fetched, but is not written yet: {error}", 0.0


def _remarks(entries: SourceEntries, foreign: Sequence[str]) -> str:
    remarks = []
    if kept := entries.readings.kept:
        more = f" and {len(kept) - 3} more" if kept[3:] else ""
        remarks.append(f"{', '.join(kept[:3])}{more}, as older versions read it; in quotes it is taken as written")
    if entries.rejected:
        remarks.append(f"{len(entries.rejected)} entries are left out: {entries.rejected[0]}")
    if foreign:
        remarks.append(f"{len(foreign)} belong to the app or to another source: {foreign[0]!r}")
    return "; ".join(remarks)


def _mapping(value: object) -> Mapping[str, Any]:
    """Return *value* if it is a mapping, else an empty one: another version may have written the checkpoint."""
    return value if isinstance(value, Mapping) else {}


BACKOFF_CAP_S = 60.0


class SourceKind:
    """
    Args:
        origin: Where the list comes from.
        cluster: Returns the access to the cluster. Called only while a source is held.
    """

    def __init__(
        self, origin: Origin, intake: DefinitionMaker, cluster: Callable[[], Cluster], *, clock: Clock, random: Random
    ) -> None:
        self._origin = origin
        # A fetched list takes effect through the log, which refuses old tokens. A class of the app's may do more.
        self.only_guarded_sockets = not isinstance(origin, PluginOrigin)
        self._intake = intake
        self._cluster = cluster
        self._clock = clock
        self._random = random

    def validate(self, resource: Resource) -> None:
        self._origin.check(resource)

    def held_back_as(self, resource: Resource) -> str:
        return held_back_as(resource)

    async def run(self, hold: Hold) -> None:
        options = self._origin.check(hold.resource)
        fetcher = self._origin.fetcher(hold)
        holding = SourceSync(hold, options, fetcher, self._intake, self._cluster(), self._clock)
        try:
            await holding.live(self._backoff(options.poll_s))
        finally:
            await fetcher.close()

    def _backoff(self, poll_s: float) -> Backoff:
        """Return a backoff whose longest delay is *poll_s*, but at least 1 s and at most `BACKOFF_CAP_S`."""
        return Backoff(self._random, base_s=0.5, cap_s=max(1.0, min(poll_s or BACKOFF_CAP_S, BACKOFF_CAP_S)))
