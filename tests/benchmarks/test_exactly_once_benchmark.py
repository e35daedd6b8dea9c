"""The benchmark runs the manual's page and the released recipe, and checks their rows itself."""

import subprocess
import sys

import pytest

from benchmarks.peers.servers import find_postgres
from tests.docs.pages import ROOT
from tests.servers import program

pytestmark = [pytest.mark.slow, pytest.mark.linux]


def test_each_callback_is_measured_for_batches_and_single_messages():
    program(find_postgres(), "postgresql")
    command = [sys.executable, "-m", "benchmarks.exactly_once", "--rounds", "1"]

    # Its exit code depends on the timings.
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    rows = [(words[0], words[3]) for words in map(str.split, ran.stdout.splitlines()[:-1])]
    assert rows == [(size, name) for size in ("1000", "1") for name in ("recipe", "Streams", "executemany")], ran.stderr
