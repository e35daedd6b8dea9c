"""The seeds of randomized tests."""

from __future__ import annotations

import os


def seeds(count: int) -> range:
    """Return the first *count* seeds, or those that PYDRM_SEEDS names: a number such as "500", or "1000-1200"."""
    first, _, end = os.environ.get("PYDRM_SEEDS", str(count)).rpartition("-")
    return range(int(first or 0), int(end))
