"""The operator's commands for identical replicas, which create no cluster by themselves without `pod_selector`."""

from collections.abc import Callable

from pydrm.errors import ClusterRefused, ConfigurationError
from pydrm.manager.dispatch import Timeout, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.results import Founded


class Replicas:
    """
    Creates a cluster of replicas that use `discover`. Available as `ResourceManager.replicas`.

    These methods are for operators. Never call them at startup: a replica cannot tell a first deployment from a
    partition, and would create a second cluster.
    """

    _part = "replicas"

    def __init__(self, running: Callable[[], RunningNode]) -> None:
        self._running = running

    @on_node_loop(forms_cluster=True)
    async def init(self, replicas: int, *, replaces: str = "", timeout: Timeout = 10) -> Founded:
        """
        Form a new, empty cluster. Idempotent while the replicas are the same.

        Args:
            replicas: How many new replicas are running. `discover` must list exactly these.
            replaces: The id of a cluster without quorum. Its data is discarded, and its replicas exit.

        Raises:
            ClusterRefused: Nothing was formed, because the number differs, or a replica is silent or belongs to a
                cluster (reason "conflict"); or `discover` is not set ("unsupported").
            Unavailable: A replica stopped responding, and the cluster may be incomplete; retry the call.
        """
        if isinstance(replicas, bool) or not isinstance(replicas, int) or replicas < 1:
            raise ConfigurationError(f"must be a whole number above 0, not {replicas!r}", field="replicas")
        engine = self._identical("named voters form their cluster automatically").engine
        return await engine.found(lambda discovery: discovery.init(replicas, replaces), timeout=seconds_of(timeout))

    @on_node_loop(forms_cluster=True)
    async def recover(self, *, force: bool = False, timeout: Timeout = 10) -> Founded:
        """
        Replace a cluster that has lost its quorum permanently, using the longest log among its surviving replicas.

        The other survivors exit. The new cluster assigns nothing for one `lease_ttl`. Stop any replica that cannot be
        reached first, or it may hold the same resources.

        Args:
            force: Confirms the recovery. Without it, the error names the unreachable replicas.

        Raises:
            ClusterRefused: Nothing was changed, because *force* is missing (reason "unconfirmed"), a quorum is
                reachable or no replica has the state ("conflict"), or `discover` is not set ("unsupported").
            Unavailable: A survivor stopped responding; retry the call.
        """
        engine = self._identical("to recover named voters, stop them and run `pydrm recover DATA_DIR`").engine
        return await engine.found(lambda discovery: discovery.recover(force=force), timeout=seconds_of(timeout))

    def _identical(self, otherwise: str) -> RunningNode:
        node = self._running()
        if not node.is_identical:
            raise ClusterRefused(f"{node.name} does not use `discover`; {otherwise}", reason="unsupported")
        return node
