"""`Settings`: shows and changes the settings that all nodes share."""

from __future__ import annotations

from datetime import timedelta
from typing import TYPE_CHECKING

from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.text.timeouts import Timeout

if TYPE_CHECKING:
    from pydrm.results import SharedSettings


class Settings:
    """The type of `Client.settings`. The methods are those of `ResourceManager.settings`."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes

    def get(self) -> SharedSettings:
        """Return the settings by name. Times are in seconds."""
        settings: SharedSettings = self._nodes.get("/v1/settings")
        return settings

    def set(self, *, lease_ttl: float | timedelta | str, timeout: Timeout = OF_CLIENT) -> None:
        """
        Change settings. No resource is closed or moved for it. Safe to repeat.

        Raises:
            ConfigurationError: A value is out of range; nothing was changed.
            ClusterRefused: A node is too old (reason "unsupported"); see `Client.finish_upgrade`.
            Unavailable: No majority answered in time. The settings may still change; repeat the call.
        """
        value = lease_ttl.total_seconds() if isinstance(lease_ttl, timedelta) else lease_ttl
        self._nodes.post("/v1/settings", {"lease_ttl": value}, timeout)
