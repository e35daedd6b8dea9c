"""
A whole cluster in one thread, on a virtual clock, a virtual network and virtual disks.

pydrm and PySyncObj run unmodified; only the clock, the network and the disks are simulated. The same seed produces the
same run, event for event, so a rare failure can be replayed as often as needed.
"""

from pydrm.testing.simulation.cluster import SimulatedCluster

__all__ = ["SimulatedCluster"]
