"""Postponing collections must never change, or show in, the app's settings of the garbage collector."""

from __future__ import annotations

import contextlib
import gc
import threading

import msgspec
import pytest

from pydrm.system.garbage import without_collections

LISTS = b"[" + b"[]," * 200_000 + b"[]]"
each_outcome = pytest.mark.parametrize("data", [LISTS, LISTS[:-1]], ids=["valid", "invalid"])


def decode(data):
    with contextlib.suppress(msgspec.DecodeError):
        without_collections(msgspec.json.decode, data)


@each_outcome
@pytest.mark.parametrize("is_enabled", [True, False])
def test_settings_are_kept(data, is_enabled):
    threshold = gc.get_threshold()
    (gc.enable if is_enabled else gc.disable)()
    try:
        decode(data)

        assert (gc.isenabled(), gc.get_threshold()) == (is_enabled, threshold)
    finally:
        gc.enable()


@pytest.mark.costly
@each_outcome
def test_other_threads_never_run_while_the_collector_is_disabled(data):
    """If one did, its own `gc.disable()` would be undone."""
    decoders = [threading.Thread(target=lambda: [decode(data) for _ in range(3)]) for _ in range(2)]
    seen = set()
    for decoder in decoders:
        decoder.start()
    while any(decoder.is_alive() for decoder in decoders):
        seen.add(gc.isenabled())

    assert seen | {gc.isenabled()} == {True}
