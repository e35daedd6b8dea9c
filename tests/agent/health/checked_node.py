"""A `SelfCheck` whose test decides where each resource is, and whether it works there."""

import asyncio
from types import SimpleNamespace

from msgspec.structs import replace

from pydrm.agent.handles.outcomes.failure import FailedAttempt
from pydrm.agent.handles.parts.attempts import Attempts
from pydrm.agent.handles.parts.traits import traits_of
from pydrm.agent.health.self_check import SelfCheck
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.changes import AssignmentChanged, AssignmentDropped, Cause, Defined, ImpairmentChanged, Undefined
from pydrm.core.state.history import Happened, HistoryRow
from pydrm.core.state.records.assignments import Assignment, Condition, Holder, Phase
from pydrm.core.state.records.definitions import Definition, Record, Suspension, SuspensionCause
from pydrm.core.state.records.rebalancing import Impairment
from pydrm.core.state.responses import Done
from pydrm.core.state.state import evolve
from pydrm.errors import Unavailable
from pydrm.monitoring.meters import Meter
from tests.agent.agent_cluster import LoopClock, local_node
from tests.core.build import cluster

# The letter of a resource names its third party.
SPREAD = [f"{third_party}{number}" for third_party in "vwxyz" for number in range(3)]
MOSTLY_X = ["y0", "y1", "z0", *(f"x{number}" for number in range(10))]


class CheckedNode:
    """
    The node "a" of three. At first, "b" has all *resources* open. Nothing moves by itself, except for a trial.

    Attributes:
        proposals: Each `Assess` that took effect.
        losses: How many of the next proposals time out.
        reachable: The third parties at which a probe succeeds.
        probes: The third party of each probe.
        never_given_up: The resources with `give_up_after=0`.
    """

    def __init__(self, resources, *, kind="websocket", protocol=PROTOCOL):
        self.state = cluster("a", "b", "c", checked=False).state
        self.state.set_settings(replace(self.state.settings, protocol=protocol))
        self.proposals, self.losses = [], 0
        self.reachable, self.probes = set(), []
        self.never_given_up = set()
        self._handles = {}
        for resource in resources:
            definition = Definition(resource, kind, b"", topics=("orders",) if kind == "webhook" else ())
            evolve(self.state, Defined(Record(definition, revision=1)))
        self.place(*resources)
        self.check = SelfCheck(
            local_node(self, LoopClock()),
            handles=lambda: reversed(self._handles.values()),
            third_party_of=lambda definition: definition.id[0],
            may_give_up=lambda definition: definition.id not in self.never_given_up,
        )
        self._task = asyncio.create_task(self.check.run())

    @property
    def status(self):
        """Whether it is "healthy", "suspected" until it has assessed a failure, or "impaired"."""
        if self._task.done():
            self._task.result()
        impairment = self.state.impairments.get("a")
        return "healthy" if impairment is None else "impaired" if impairment.reason else "suspected"

    @property
    def trials(self):
        return [command.trial for command in self.proposals if command.trial]

    async def status_after(self, seconds):
        await asyncio.sleep(seconds)
        return self.status

    async def trials_after(self, seconds):
        await asyncio.sleep(seconds)
        return self.trials

    # --- what happens in the cluster

    def place(self, *resources, on="b", condition=Condition.OPEN, next_try_ms=0, phase=Phase.HELD, **fields):
        for resource in resources:
            incarnation = self.state.nodes[on].incarnation
            holder = Holder(on, incarnation, self.state.next_number, 1, condition, next_try_ms=next_try_ms)
            self._change(Assignment(resource, 0, phase, holder=holder, **fields))

    def pause(self, *resources):
        for resource in resources:
            suspension = Suspension(SuspensionCause.PAUSED, "", self.state.next_number)
            evolve(self.state, Defined(replace(self.state.records[resource], suspension=suspension)))
            self._change(Assignment(resource, 0, Phase.SUSPENDED))

    def remove(self, resource):
        evolve(self.state, AssignmentDropped(resource, 0))
        evolve(self.state, Undefined(resource))

    def rejoin_impaired(self, resource, reason="HTTP 403"):
        """Join as the successor of a process that had reported *resource*."""
        evolve(self.state, ImpairmentChanged("a", Impairment(resource, reason, 3)))
        self.check.wake()

    # --- what happens on this node

    def open(self, *resources, has_response=True):
        for resource in resources:
            self.place(resource, on="a")
            handle = self._new_handle(resource)
            handle.settled, handle.progress.is_untested = True, not has_response
            handle.progress.opened()

    def note_message(self, resource):
        self._handles[resource].context.attempts.note_message()

    def give_up(self, *resources, then=Condition.OPEN, has_probe=False, lacks_files=False, again=False, **failure):
        """Fail to open *resources*, which "b" *then* reports. With *again*, they haven't worked since the last time."""
        for resource in resources:
            self.place(resource, on="a", condition=Condition.RETRYING, failed=(("a", 1),) if again else ())
            handle = self._new_handle(resource)
            handle.lacks_files = lacks_files
            handle.context.attempts.ended(FailedAttempt("", **failure))
            if has_probe:
                handle.context.attempts.connecting(lambda third_party=resource[0]: self._probe(third_party))
            self.check.gave_up(handle)
            del self._handles[resource]
            self.place(resource, condition=then)
        if "a" not in self.state.impairments:
            evolve(self.state, ImpairmentChanged("a", Impairment()))
        self.check.wake()

    async def propose(self, command, *, timeout):
        if self.losses:
            self.losses -= 1
            raise Unavailable("no quorum")
        self.proposals.append(command)
        impairment = Impairment(command.resource, command.reason, command.failures) if command.reason else None
        evolve(self.state, ImpairmentChanged("a", impairment))
        if command.trial:
            self.place(command.trial, on="a", condition=Condition.OPENING)
            self._new_handle(command.trial)
        return Done()

    def _change(self, assignment):
        evolve(self.state, AssignmentChanged(assignment, Cause.REPORTED))
        history = self.state.history
        history.add(HistoryRow(history.next_number, 0, assignment.resource, Happened.OPEN, Cause.REPORTED))

    def _new_handle(self, resource):
        attempts = Attempts(None, LoopClock(), Meter(), None)
        context = SimpleNamespace(attempts=attempts, traits=traits_of(self.state.records[resource].definition.kind))
        handle = self._handles[resource] = SimpleNamespace(
            key=(resource, 0), context=context, progress=attempts.progress, detail="failed", failing_s=0, settled=False
        )
        return handle

    async def _probe(self, third_party):
        self.probes.append(third_party)
        if third_party not in self.reachable:
            raise OSError("no route")
