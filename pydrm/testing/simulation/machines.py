"""Fault injection for the nodes' processes, clocks and disks."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from pydrm.errors import DrmError
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.node import SimulatedNode, Version
from pydrm.testing.simulation.stage import Stage

__all__ = ["Machines"]


class Machines(Stage):
    """Process, clock and disk faults. They take effect immediately; time advances only in `run` and `settle`."""

    def start(self, name: str, version: Version | None = None) -> None:
        """Start the node's process unless it is running, using *version* or else its previous version."""
        node = self.nodes[name]
        if node.manager is not None and node.host.alive:
            return
        self._record(f"start {name}")
        node.version = version or node.version
        node.host.boot()
        node.failure = None
        settings = {"cluster": "simulated", **self._addressing(name), **self._settings, **node.settings}
        node.manager = node.version.manager_class(host=node.host, **settings)
        self._set_up(node.manager, node.host)
        node.host.app.call_soon(self._begin, node, node.manager)

    def kill(self, name: str) -> None:
        """Kill the process (kill -9)."""
        self._record(f"kill {name}")
        self.nodes[name].host.kill()

    def kill_writing(self, name: str) -> None:
        """Kill the process (kill -9) in the middle of its next write."""
        self._record(f"kill {name} when it writes")
        self.nodes[name].host.kill_writing()

    def power_cut(self, name: str) -> None:
        """
        Cut the host's power until `start`. Its peers' connections stay open, and new ones get no response.

        For the disk and the third party this is a `kill`: writes in progress are torn, and connections close at once.
        """
        self._record(f"power cut {name}")
        self.nodes[name].host.kill(power=True)

    def stop(self, name: str) -> None:
        """Send SIGTERM: the node hands over its resources and leaves the cluster."""
        node = self.nodes[name]
        if node.manager is not None and node.host.alive:
            self._record(f"stop {name}")
            manager = node.manager
            node.host.app.call_soon(lambda: node.host.app.create_task(manager.stop()))

    def pause(self, name: str) -> None:
        """Send SIGSTOP."""
        self._record(f"pause {name}")
        self.nodes[name].host.pause()

    def resume(self, name: str) -> None:
        """Send SIGCONT."""
        self._record(f"resume {name}")
        self.nodes[name].host.resume()

    def block_app(self, name: str, seconds: float) -> None:
        """Block the event loop of *name*'s app for *seconds*."""
        self._record(f"block {name}'s app for {seconds:.3f} s")
        self.nodes[name].host.block_app(seconds)

    def block_engine(self, name: str, seconds: float) -> None:
        """Block the event loop of *name*'s engine for *seconds*, while the app's loop keeps running."""
        self._record(f"block {name}'s engine for {seconds:.3f} s")
        self.nodes[name].host.block_engine(seconds)

    def starve(self, name: str, seconds: float, reading_s: float) -> None:
        """Starve *name*'s process of CPU time; see `SimHost.starve`. This replaces an earlier call."""
        self._record(f"starve {name} for {seconds:.3f} s")
        self.nodes[name].host.starve(seconds, reading_s)

    def stall_disk(self, name: str, seconds: float) -> None:
        """Stall *name*'s disk for *seconds*. Writes started during the stall complete after it."""
        self._record(f"stall {name}'s disk for {seconds:.3f} s")
        self.nodes[name].host.stall_disk(seconds)

    def slow_disk(self, name: str, seconds: float) -> None:
        """Make each sync of *name*'s disk take about *seconds*. `settle` doesn't undo this."""
        self._record(f"{name}'s disk takes {seconds:g} s for a sync")
        self.nodes[name].host.sync_s = seconds

    def jump_wall(self, name: str, seconds: float) -> None:
        """Move the node's wall clock by *seconds*, forward or backward. `time.time` is not affected."""
        self._record(f"{name}'s wall clock jumps by {seconds:g} s")
        self.nodes[name].host.wall_jump_s += seconds

    def set_rate(self, name: str, rate: float) -> None:
        """Make *name*'s clock advance by *rate* seconds per second of true time."""
        self._record(f"{name}'s clock runs at {rate:.6f}")
        self.nodes[name].host.set_rate(rate)

    def wipe(self, name: str) -> None:
        """
        Kill the node and replace its disk with an empty one.

        A voter of a formed cluster must not vote again until a command has replaced it.
        """
        self._record(f"wipe {name}")
        self.nodes[name].host.kill()
        self.nodes[name].host.disk.wipe()
        self.nodes[name].is_out = self.formed and name in self._peers
        self.nodes[name].is_old_copy = False

    def restore(self, name: str, backup: Mapping[Path, bytes]) -> None:
        """Kill the node and restore its disk from *backup*, as returned by `SimDisk.back_up`."""
        self._record(f"{name}'s disk is restored from a backup")
        self.nodes[name].host.kill()
        self.nodes[name].host.disk.restore(backup)
        self.nodes[name].is_old_copy = True

    def fill_disk(self, name: str) -> None:
        self._record(f"{name}'s disk is full")
        self.nodes[name].host.disk.full = True

    def break_disk(self, name: str) -> None:
        self._record(f"{name}'s disk fails")
        self.nodes[name].host.disk.broken = True

    def mend_disk(self, name: str) -> None:
        """Undo `fill_disk` and `break_disk`."""
        disk = self.nodes[name].host.disk
        if disk.full or disk.broken:
            self._record(f"{name}'s disk is repaired")
        disk.full = disk.broken = False

    # --- internals ---------------------------------------------------------------------------------------------------

    def _addressing(self, name: str) -> dict[str, Any]:
        """Return the settings that identify the node and its peers."""
        role, bind = "voter" if name in self._peers else "worker", self._addresses[name]
        return {"node": name, "bind": bind, "role": role, "peers": self._peers, "data_dir": Path("/data")}

    def _begin(self, node: SimulatedNode, manager: ResourceManager) -> None:
        node.host.app.create_task(self._live(node, manager))

    async def _live(self, node: SimulatedNode, manager: ResourceManager) -> None:
        try:
            await manager.start()
            await manager.wait_closed()
        except DrmError as error:
            node.failure = error
            self._record(f"{node.name} fails: {error}")
        except Exception as error:  # noqa: BLE001 (reported as a violation)
            # Otherwise the next kill would hide the bug. Other versions of pydrm have their own `DrmError`.
            if isinstance(manager, ResourceManager) and not asyncio.get_running_loop().is_closed():
                self.scheduler.errors.append(f"{node.name} crashed: {error!r}")
            return
        self._record(f"{node.name} exits")
        node.host.kill()
