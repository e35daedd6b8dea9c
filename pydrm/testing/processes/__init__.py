"""Clusters of real processes on the loopback interface."""

from pydrm.testing.processes.cluster import ProcessCluster

__all__ = ["ProcessCluster"]
