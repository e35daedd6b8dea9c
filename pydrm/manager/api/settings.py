"""Cluster-wide settings that can be changed at runtime."""

from collections.abc import Callable
from datetime import timedelta

from pydrm.config.values import RawSettings
from pydrm.core.commands.settings import ChangeSettings
from pydrm.core.decide.settings import LEASE_TTL_MAX_MS, LEASE_TTL_MIN_MS
from pydrm.manager.dispatch import Timeout, forward_to_node, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import Proposer
from pydrm.results import SharedSettings


class Settings:
    """
    Cluster-wide settings, available as `ResourceManager.settings`. Durations are in seconds.

    The values in a node's configuration only apply when the cluster is first formed.
    """

    _part = "settings"

    def __init__(self, running: Callable[[], RunningNode], proposer: Proposer) -> None:
        self._running = running
        self._proposer = proposer

    @forward_to_node
    def get(self) -> SharedSettings:
        """Return the current settings, by name."""
        settings = self._running().engine.state.settings
        return {"lease_ttl": settings.lease_ttl_ms / 1000 if settings is not None else None}

    @on_node_loop
    async def set(self, *, lease_ttl: float | timedelta | str, timeout: Timeout = 10) -> None:
        """
        Change the settings without closing or moving any resource. Idempotent.

        Args:
            lease_ttl: The duration of a node's lease, from 0.5 to 600 seconds. Each node immediately renews its lease
                with the new duration.

        Raises:
            ConfigurationError: A value is out of range; nothing was changed.
            ClusterRefused: A node is too old (reason "unsupported"); see `ResourceManager.finish_upgrade`.
            Unavailable: No quorum before the timeout. The settings may still change; retry the call.
        """
        ttl_s = RawSettings(lease_ttl=lease_ttl).seconds(
            "lease_ttl", least=LEASE_TTL_MIN_MS / 1000, most=LEASE_TTL_MAX_MS / 1000
        )
        await self._proposer.propose(ChangeSettings(lease_ttl_ms=round(ttl_s * 1000)), seconds_of(timeout))
