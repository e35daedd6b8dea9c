"""The descriptor table is grown in advance, as reported by the kernel."""

import subprocess
import sys

import pytest

SCRIPT = """
import os, resource
from pydrm.engine import SystemHost
resource.setrlimit(resource.RLIMIT_NOFILE, (1000, 1000))
before = os.listdir("/proc/self/fd")
SystemHost()
assert os.listdir("/proc/self/fd") == before
print(open("/proc/self/status").read().partition("FDSize:")[2].split()[0])
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux waits when the table grows")
@pytest.mark.many_files
def test_descriptor_table_is_preallocated_without_leaking_files():
    assert int(subprocess.check_output([sys.executable, "-c", SCRIPT])) >= 1000
