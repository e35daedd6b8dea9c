"""
Applies the edits of configured budgets once all running nodes have the same ones; see `core.decide.configured`.

`seeding` adds the missing budgets. One that was deleted from the configuration stays, because its resources may too.
"""

from collections import Counter
from collections.abc import Iterator
from hashlib import blake2b

from msgspec.structs import replace

from pydrm.config.budget_limits import host_in
from pydrm.config.config import Config
from pydrm.core.codec import canonical
from pydrm.core.command_table import supports
from pydrm.core.commands.budgets import ApplyBudget, SetBudget
from pydrm.core.decide.budgets import has_limits
from pydrm.core.decide.configured import budgets_digest
from pydrm.errors import DrmError
from pydrm.manager.lifecycle.agreement import Agreement
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import Proposer
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger

logger = get_logger(__name__)

POLL_S = 1.0
REQUEST_TIMEOUT_S = 10.0


def digest_of_budgets(config: Config) -> str:
    """Return a digest of the configured budgets, in any order, or "" if there are none."""
    encoded = sorted(canonical(budget) for budget in config.budgets)
    return blake2b(b"".join(encoded), digest_size=16).hexdigest() if encoded else ""


class ConfiguredBudgets:
    """Applies one node's budgets."""

    def __init__(self, config: Config, node: RunningNode, proposer: Proposer, clock: Clock) -> None:
        self._budgets = config.budgets
        self._digest = digest_of_budgets(config)
        self._agreement = Agreement("budgets", self._digest, budgets_digest, node, clock)
        # How many of the budgets could mean each group.
        self._claims = Counter(name for one in config.budgets for name in {one.group, host_in(one.group)})
        self._node = node
        self._proposer = proposer
        self._clock = clock
        self._has_logged_wait = False

    async def run(self) -> None:
        """Apply the budgets whenever that is due, until cancelled."""
        while True:
            await self._clock.sleep(POLL_S)
            await self.apply_if_due()

    async def apply_if_due(self) -> None:
        """If the nodes agree, apply the edits, and have the configuration take over the budgets that equal it."""
        if not supports(self._node.engine.state.settings, ApplyBudget) or self._node.is_leaving:
            return
        if self._agreement.disagreeing() or self._agreement.awaited():
            return
        changed = []
        try:
            for budget in self._due():
                done = await self._proposer.propose(ApplyBudget(self._digest, budget), REQUEST_TIMEOUT_S)
                if done.updated:
                    changed.append(repr(budget.group))
        except DrmError as error:
            logger.debug("cannot apply the budgets yet: %s", error, extra=event("config.pending"))
            return

        extra = event("config.applied", node=self._node.name)
        if changed:
            log = logger.warning if self._has_logged_wait else logger.info
            log("applied the configured budget of %s", ", ".join(changed), extra=extra)
        elif self._has_logged_wait:
            logger.warning("the configured budgets no longer wait to be applied", extra=extra)
        self._has_logged_wait = False

    def applies(self, budget: SetBudget) -> bool:
        """Return whether the configuration decides about the limits of *budget*."""
        return not self._node.engine.state.configured_budgets.isdisjoint(self._groups(budget))

    def warn_of_wait(self, budgets: str) -> None:
        """Warn that the edits of *budgets* aren't applied yet. The end of the wait is then a warning too."""
        extra = event("config.pending", node=self._node.name)
        waits_for = self._agreement.waits_for()
        logger.warning("the configuration of %s will be applied once %s", budgets, waits_for, extra=extra)
        self._has_logged_wait = True

    def _due(self) -> Iterator[SetBudget]:
        state = self._node.engine.state
        for configured in self._budgets:
            for group in self._groups(configured):
                budget = replace(configured, group=group)
                is_configured, is_equal = group in state.configured_budgets, has_limits(state, budget)
                is_edited = is_configured and not is_equal
                can_be_taken_over = is_equal and not is_configured
                if is_edited or can_be_taken_over:
                    yield budget

    def _groups(self, budget: SetBudget) -> tuple[str, ...]:
        """
        Return the groups for which *budget* may be stored. One that is named like a URL may be stored for its host.

        A host that two budgets could mean is left to the one with its exact name, or they would overwrite each other.
        """
        name, host = budget.group, host_in(budget.group)
        may_mean_host = host not in ("", name) and name not in self._node.engine.state.index.groups
        return (name, host) if may_mean_host and self._claims[host] == 1 else (name,)
