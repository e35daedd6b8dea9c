"""`from pydrm.testing import SimulatedCluster` works, and costs nothing where it is not used."""

import subprocess
import sys

import pytest

import pydrm.testing
from pydrm.testing import simulation


def test_the_simulated_cluster_has_a_short_name():
    assert pydrm.testing.SimulatedCluster is simulation.SimulatedCluster


def test_the_other_tools_load_no_raft_engine():
    lines = "import sys, pydrm.testing.processes; print('pysyncobj' in sys.modules)"

    ran = subprocess.run([sys.executable, "-c", lines], capture_output=True, text=True, check=True)

    assert ran.stdout == "False\n"


def test_unknown_name_raises_attribute_error():
    with pytest.raises(AttributeError, match=r"'pydrm\.testing' has no attribute 'Nothing'"):
        _ = pydrm.testing.Nothing
