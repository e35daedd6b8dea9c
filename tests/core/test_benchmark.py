"""Smoke test of the core benchmark. Its figures are only meaningful on an idle machine."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import pydrm


@pytest.mark.slow
def test_the_benchmark_prints_each_of_its_figures():
    """The documents quote them, so a change that breaks it must be seen."""
    script = Path(__file__).parents[2] / "benchmarks" / "core.py"

    ran = subprocess.run(
        [sys.executable, str(script), "--size", "1200"],
        env=os.environ | {"PYTHONPATH": str(Path(pydrm.__file__).parents[1])},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )

    assert (ran.returncode, ran.stderr) == (0, "")
    for what in ("adds", "renewals", "collection", "snapshot taken", "a state restored", "taken over", "handed over"):
        assert what in ran.stdout
