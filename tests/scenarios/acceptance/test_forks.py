"""The template processes that the other acceptance tests fork their nodes from."""

import os
import signal
from pathlib import Path

import pytest

from tests.scenarios.acceptance.forks import CODE_AFTER_IMPORTS, Forks
from tests.support.waiting import PATIENCE_S

# A signal that arrives right before a blocking call doesn't interrupt that call. With this module, no signal does.
LATE_SIGNALS = """
import signal

install = signal.signal

def install_without_interrupting(number, handler):
    install(number, handler)
    signal.siginterrupt(number, False)

signal.signal = install_without_interrupting
"""


def test_exit_is_reported_although_its_signal_interrupts_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "late_signals.py").write_text(LATE_SIGNALS)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    command = [*CODE_AFTER_IMPORTS, f"import time; time.sleep({PATIENCE_S})"]

    with Forks("late_signals", templates=1) as forks, (tmp_path / "output").open("wb") as output:
        children = [forks.start(command, env={}, stdout=output) for _ in range(2)]
        for child in children:
            child.send_signal(signal.SIGKILL)

            assert child.wait(PATIENCE_S) == -signal.SIGKILL
