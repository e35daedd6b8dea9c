"""
`add_configured`: adds the resources, sources and budgets in a node's settings to the cluster that it has joined.

Those that the cluster has already stay as they are: the app or an operator may have changed them. A warning names those
that differ.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from pydrm.config.config import Config
from pydrm.core.decide.protocol import in_force, raisable
from pydrm.core.state.records.definitions import SOURCE_PREFIX
from pydrm.core.state.records.nodes import NodeState
from pydrm.core.state.records.resource import changed_fields
from pydrm.core.state.state import State
from pydrm.errors import Unavailable
from pydrm.manager.api.budgets import groups_limited_by, groups_named, has_limits_of
from pydrm.manager.definitions import DefinitionBuilder
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import CallersProposer
from pydrm.manager.views.rows import defined_resource
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger("pydrm.manager.seeding")

# How long to wait for the other voters. Otherwise the first of several nodes that start together would open all
# resources, and then hand over most of them.
COMPANY_TIMEOUT_S = 1.0
POLL_S = 0.02
REQUEST_TIMEOUT_S = 10.0

# How many differences are named in the log.
SHOWN_MAX = 50


async def add_configured(
    config: Config,
    node: RunningNode,
    running: Callable[[], RunningNode],
    *,
    builder: DefinitionBuilder,
    proposer: CallersProposer,
    clock: Clock,
) -> None:
    """
    Add everything in *config* that the cluster lacks; return when the cluster has it. Repeats requests without a limit.

    Args:
        running: Raises Unavailable if the node does not run any more.

    Raises:
        InvalidResource: A resource does not fit its kind.
        Unavailable: The node was stopped.
    """
    # Only where the cluster lacks them: a restart must not wait.
    needs_labels = any(
        "requires" in item.fields and item.id not in node.engine.state.records for item in config.resources
    )
    if needs_labels or any(budget.connections_per_node for budget in config.budgets):
        await _wait_for_protocol(node, clock)
    for budget in config.budgets:
        for group in groups_named(budget.group, node.engine.state):
            # The cluster decides whether the group has a limit already: this node's state may be too old to tell.
            command = replace(budget, group=group, if_absent=True)
            while not await _try(proposer.propose(command, REQUEST_TIMEOUT_S), running):
                await clock.sleep(POLL_S)
    absent = [item for item in (*config.resources, *config.sources) if item.id not in node.engine.state.records]
    if absent:
        await _wait_for_company(config, node, clock)
        await _wait_for_newest_protocol(node, clock)
        definitions = await builder.definitions(absent)
        while not await _try(proposer.add(definitions, REQUEST_TIMEOUT_S, if_absent=True), running):
            await clock.sleep(POLL_S)
    _warn_of_differences(config, node.engine.state)


def _warn_of_differences(config: Config, state: State) -> None:
    """Log the definitions that differ from the cluster's: a changed file would otherwise seem to be in force."""
    resources = [
        f"{'source' if item.kind.startswith(SOURCE_PREFIX) else 'resource'} {item.id!r} ({', '.join(fields)})"
        for item in (*config.resources, *config.sources)
        if (kept := defined_resource(state, item.id)) is not None and (fields := changed_fields(kept, item))
    ]
    budgets = [
        f"budget {budget.group!r}"
        for budget in config.budgets
        if not any(has_limits_of(budget, state.budgets.get(group)) for group in groups_limited_by(budget.group, state))
    ]
    differing = [*resources, *budgets]
    if differing:
        more = f" and {len(differing) - SHOWN_MAX} more" if differing[SHOWN_MAX:] else ""
        logger.warning(
            "the cluster has another version of what the configuration has, and keeps it: %s%s. `pydrm apply CONFIG` "
            "puts the configuration in force, and so do drm.add and drm.budgets.set",
            ", ".join(differing[:SHOWN_MAX]),
            more,
            extra=event("config.differs", node=config.node),
        )


async def _try(request: Awaitable[object], running: Callable[[], RunningNode]) -> bool:
    """
    Return whether *request* was answered. Raises Unavailable only if the node has stopped: else retrying helps.

    Wait before the next try. The engine stops a little before its node does, and then refuses every request at once:
    without a pause, the loop would never get to the rest of the stop.
    """
    try:
        await request
    except Unavailable:
        running()
        return False
    return True


async def _wait_for_protocol(node: RunningNode, clock: Clock) -> None:
    """
    Return when all nodes have told their labels, or had the time to.

    A new cluster puts protocol 2 in force soon after its nodes have joined. A resource that is added before goes to any
    node.
    """
    deadline = clock.now() + COMPANY_TIMEOUT_S
    while not _have_said_all(node.engine.state):
        if clock.now() >= deadline:
            logger.warning(
                "connections_per_node and requires do not count before protocol 2 is in force: see `pydrm upgrade`",
                extra=event("config.differs", node=node.name),
            )
            return
        await clock.sleep(POLL_S)


async def _wait_for_newest_protocol(node: RunningNode, clock: Clock) -> None:
    """Wait briefly if a new cluster is about to raise its protocol: only then does it record who added a resource."""
    deadline = clock.now() + COMPANY_TIMEOUT_S
    while node.supervisor.upgrade_wait.is_over and raisable(node.engine.state) is not None and clock.now() < deadline:
        await clock.sleep(POLL_S)


def _have_said_all(state: State) -> bool:
    living = [name for name, known in dict(state.nodes).items() if known.lives]
    return in_force(state.settings, 2) and all(name in state.traits for name in living)


async def _wait_for_company(config: Config, node: RunningNode, clock: Clock) -> None:
    deadline = clock.now() + COMPANY_TIMEOUT_S
    while clock.now() < deadline:
        others = [node.engine.state.nodes.get(name) for name in config.peers]
        if all(other is not None and other.state is NodeState.ALIVE for other in others):
            return
        await clock.sleep(POLL_S)
