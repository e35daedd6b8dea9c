"""A node in a process that has imported asyncio twice keeps working, and says what is wrong."""

import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.plants_bug
def test_timeouts_are_failures_and_the_status_has_the_remedy():
    command = [sys.executable, "-m", "tests.manager.asyncio_twice"]

    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert ran.returncode == 0, ran.stderr
    # Newer versions keep the state of their tasks per copy, and need no remedy.
    assert ("DD_UNLOAD_MODULES_FROM_SITECUSTOMIZE=0" in ran.stdout) == (sys.version_info < (3, 12))
