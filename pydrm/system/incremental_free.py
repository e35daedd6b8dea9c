"""
`free_in_parts`: frees a large list or dict without blocking the event loop.
"""

import asyncio
from collections.abc import MutableSequence
from typing import Any

# A few milliseconds of work. Freeing 100,000 definitions at once takes a tenth of a second.
PART_MAX = 2000


async def free_in_parts(items: MutableSequence[Any] | dict[Any, Any]) -> None:
    """Clear *items* in batches, yielding to the event loop in between. The caller must be its only user."""
    while len(items) > PART_MAX:
        if isinstance(items, dict):
            for _ in range(PART_MAX):
                items.popitem()
        else:
            del items[-PART_MAX:]
        await asyncio.sleep(0)
    items.clear()
