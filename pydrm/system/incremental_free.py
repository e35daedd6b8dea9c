"""
`free_in_parts`: frees the memory of a long list, or of a long dict, without keeping the event loop busy.
"""

from __future__ import annotations

import asyncio
from collections.abc import MutableSequence
from typing import Any

# Some milliseconds' worth. All at once, 100,000 definitions take a tenth of a second.
PART_MAX = 2000


async def free_in_parts(items: MutableSequence[Any] | dict[Any, Any]) -> None:
    """Empty *items*, which nothing else may use any more; let other tasks run in between."""
    while len(items) > PART_MAX:
        if isinstance(items, dict):
            for _ in range(PART_MAX):
                items.popitem()
        else:
            del items[-PART_MAX:]
        await asyncio.sleep(0)
    items.clear()
