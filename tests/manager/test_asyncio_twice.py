"""A node in a process that has imported asyncio twice keeps working, and says what is wrong."""

import subprocess
import sys

import pytest


@pytest.mark.slow
@pytest.mark.plants_bug
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_timeouts_are_failures_and_the_status_has_the_remedy(loop):
    command = [sys.executable, "-m", "tests.manager.asyncio_twice", loop]

    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert ran.returncode == 0, ran.stderr
    # asyncio's own loop comes from the second copy, and needs no remedy.
    assert ("DD_UNLOAD_MODULES_FROM_SITECUSTOMIZE=0" in ran.stdout) == (loop == "uvloop")
