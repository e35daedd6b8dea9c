"""
`pauses`: what a node changes in the interpreter, and that it puts it back.
"""

from __future__ import annotations

import gc
import sys
import weakref
from collections.abc import Iterator

import pytest

from pydrm.engine.runtime import gc_tuning as pauses
from pydrm.engine.runtime.gc_tuning import (
    FROZEN_BY_PYTHON_MAX,
    FULL_RUN_AFTER,
    MIDDLE_RUN_AFTER,
    RUN_AFTER,
    SWITCH_INTERVAL_S,
    restore_gc,
    tune_gc,
)


class Ring:
    """Garbage that only the collector finds."""

    def __init__(self) -> None:
        self.itself = self


@pytest.fixture(autouse=True)
def _as_before() -> Iterator[None]:
    interval_s = sys.getswitchinterval()
    sys.setswitchinterval(0.005)
    yield
    sys.setswitchinterval(interval_s)


def test_threads_wait_less_for_the_interpreter_until_the_last_node_has_stopped():
    tune_gc()
    tune_gc()
    during = sys.getswitchinterval()
    restore_gc()
    still = sys.getswitchinterval()
    restore_gc()

    assert during == still == pytest.approx(SWITCH_INTERVAL_S)
    assert sys.getswitchinterval() == pytest.approx(0.005)


def test_an_interval_that_is_shorter_already_stays():
    sys.setswitchinterval(0.0001)
    tune_gc()
    during = sys.getswitchinterval()
    restore_gc()

    assert during == sys.getswitchinterval() == pytest.approx(0.0001, rel=0.02)


def test_what_survives_a_full_run_of_the_collector_is_left_out_of_the_next_one():
    """Until it is time to look at everything, or the last node has stopped."""
    tune_gc()
    ring = Ring()
    seen = weakref.ref(ring)
    gc.collect()
    del ring
    gc.collect()
    left_out = seen() is not None
    restore_gc()
    gc.collect()

    assert left_out
    assert seen() is None
    assert gc.get_freeze_count() <= FROZEN_BY_PYTHON_MAX


def test_now_and_then_the_collector_looks_at_everything(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(pauses, "LOOK_AT_ALL_S", 0.0)
    tune_gc()
    ring = Ring()
    seen = weakref.ref(ring)
    gc.collect()
    del ring
    gc.collect()
    gone = seen() is None
    restore_gc()

    assert gone


def test_an_app_that_freezes_objects_itself_is_left_alone():
    gc.freeze()
    callbacks = len(gc.callbacks)
    tune_gc()
    during = len(gc.callbacks)
    restore_gc()
    frozen = gc.get_freeze_count()
    gc.unfreeze()

    assert during == callbacks
    assert frozen > 0


def test_the_collector_runs_less_often_and_full_runs_come_sooner_so_that_each_is_short():
    before = gc.get_threshold()
    tune_gc()
    during = gc.get_threshold()
    restore_gc()

    assert during == (RUN_AFTER, MIDDLE_RUN_AFTER, FULL_RUN_AFTER)
    assert gc.get_threshold() == before


@pytest.mark.parametrize(
    ("the_apps", "during"),
    [
        ((50_000, 1, 1), (50_000, 1, 1)),  # rarer already
        ((0, 10, 10), (0, MIDDLE_RUN_AFTER, FULL_RUN_AFTER)),  # switched off
        ((2000, 10, 0), (RUN_AFTER, 10, 0)),  # as in Python 3.14
    ],
)
def test_thresholds_of_the_app_that_mean_something_else_stay(
    the_apps: tuple[int, int, int], during: tuple[int, int, int]
):
    before = gc.get_threshold()
    gc.set_threshold(*the_apps)
    tune_gc()
    found = gc.get_threshold()
    restore_gc()
    after = gc.get_threshold()
    gc.set_threshold(*before)

    assert found == during
    assert after == the_apps


def test_a_threshold_that_the_app_changes_while_a_node_runs_stays():
    before = gc.get_threshold()
    tune_gc()
    gc.set_threshold(9000, *gc.get_threshold()[1:])
    restore_gc()
    after = gc.get_threshold()
    gc.set_threshold(*before)

    assert after == (9000, *before[1:])
