"""The benchmark runs the manual's page and the released recipe, and checks their rows itself."""

import subprocess
import sys

import pytest

from benchmarks.peers.servers import find_postgres
from tests.scenarios.docs.pages import ROOT
from tests.support.servers import program

pytestmark = [pytest.mark.slow, pytest.mark.linux]


def test_each_callback_is_measured_for_batches_single_messages_and_a_busy_loop():
    program(find_postgres(), "postgresql")
    command = [sys.executable, "-m", "benchmarks.exactly_once", "--rounds", "1"]

    # Its exit code depends on the timings.
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    rows = [" ".join(line.split()[:4]) for line in ran.stdout.splitlines()[:-1]]
    idle = [f"{size} per call, {name}" for size in (1000, 1) for name in ("recipe", "Streams", "executemany")]
    assert rows == [*idle, "1 when busy, recipe", "1 when busy, Streams"], ran.stderr
