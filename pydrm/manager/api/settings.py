"""`Settings`: shows and changes the settings that all nodes share, while the cluster runs."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

from pydrm.config.values import RawSettings
from pydrm.core.commands.settings import ChangeSettings
from pydrm.core.decide.settings import LEASE_TTL_MAX_MS, LEASE_TTL_MIN_MS
from pydrm.manager.dispatch import Timeout, forward_to_node, on_node_loop, seconds_of
from pydrm.manager.lifecycle.node import RunningNode
from pydrm.manager.proposer import CallersProposer
from pydrm.results import SharedSettings


class Settings:
    """
    The type of `ResourceManager.settings`. Times are in seconds.

    The configuration of each node has these settings, too. They count there only when the cluster is formed.
    """

    _part = "settings"

    def __init__(self, running: Callable[[], RunningNode], proposer: CallersProposer) -> None:
        self._running = running
        self._proposer = proposer

    @forward_to_node
    def get(self) -> SharedSettings:
        """Return the settings by name, as this node knows them."""
        settings = self._running().engine.state.settings
        return {"lease_ttl": settings.lease_ttl_ms / 1000 if settings is not None else None}

    @on_node_loop
    async def set(self, *, lease_ttl: float | timedelta | str, timeout: Timeout = 10) -> None:
        """
        Change settings. No resource is closed or moved for it. Safe to repeat.

        Args:
            lease_ttl: How long a node's lease lasts, from 0.5 to 600 s. Each node renews its lease with the new length
                at once.

        Raises:
            ConfigurationError: A value is out of range; nothing was changed.
            ClusterRefused: A node is too old (reason "unsupported"); see `ResourceManager.finish_upgrade`.
            Unavailable: No majority answered in time. The settings may still change; repeat the call.
        """
        ttl_s = RawSettings(lease_ttl=lease_ttl).seconds(
            "lease_ttl", least=LEASE_TTL_MIN_MS / 1000, most=LEASE_TTL_MAX_MS / 1000
        )
        await self._proposer.propose(ChangeSettings(lease_ttl_ms=round(ttl_s * 1000)), seconds_of(timeout))
