"""`shielded`: waits for a shared future, which continues if the caller is cancelled."""

import asyncio


async def shielded[T](future: asyncio.Future[T]) -> T:
    """
    Like `asyncio.shield`, for a future that may fail.

    In Python 3.15.0, that function logs a failure for each cancelled caller, even if another one handles it. 3.15.1
    doesn't, so this module can go once that is the oldest supported release.
    """
    try:
        if not future.done():
            await asyncio.wait([future])
    except asyncio.CancelledError:
        # If both happened at once, asyncio would log the failure as never retrieved.
        if future.done() and not future.cancelled():
            future.exception()
        raise
    return future.result()
