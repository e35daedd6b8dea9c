"""The table of open files is grown ahead, by the word of the kernel."""

from __future__ import annotations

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
def test_there_is_room_for_as_many_files_as_may_be_opened_and_none_stays_open():
    assert int(subprocess.check_output([sys.executable, "-c", SCRIPT])) >= 1000
