"""The seeds of randomized tests, and the size of those that have a long form."""

import os


def seeds(count: int) -> range:
    """Return the first *count* seeds, or those that PYDRM_SEEDS names: a number such as "500", or "1000-1200"."""
    first, _, end = os.environ.get("PYDRM_SEEDS", str(count)).rpartition("-")
    return range(int(first or 0), int(end))


def scaled(short: int, long: int) -> int:
    """Return the size of a test: *long* in `tox -e simulation-long`, and a fifth of that in `simulation-fifth`."""
    return {"long": long, "fifth": max(long // 5, short)}.get(os.environ.get("PYDRM_SIMULATION", ""), short)
