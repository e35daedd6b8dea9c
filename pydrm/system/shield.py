"""`shielded`: waits for a shared future, which continues if the caller is cancelled."""

import asyncio


async def shielded[T](future: asyncio.Future[T]) -> T:
    """
    Like `asyncio.shield`, for a future that may fail.

    In some Python releases, that function logs a failure for each cancelled caller, even if another one handles it.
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
