"""A node in a process that has imported asyncio twice keeps working."""

import subprocess
import sys

import pytest


@pytest.mark.slow
def test_timeouts_are_failures_and_the_status_has_no_problem():
    command = [sys.executable, "-m", "tests.manager.asyncio_twice"]

    ran = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)

    assert ran.returncode == 0, ran.stderr
    assert ran.stdout.strip() in ("", "None")
