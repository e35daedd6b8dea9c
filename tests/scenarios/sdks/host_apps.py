"""Things that an ordinary application does to asyncio's tasks, which the integrations must tolerate."""

import asyncio
import contextlib


async def survive_own_cancellation():
    """As a hand-written timeout does, this leaves the current task's number of cancellation requests raised."""
    asyncio.current_task().cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await asyncio.sleep(0)


@contextlib.contextmanager
def tasks_wrapped_by_sentry():
    import sentry_sdk
    from sentry_sdk.integrations.asyncio import AsyncioIntegration, patch_asyncio

    loop = asyncio.get_running_loop()
    # Without a DSN, it sends nothing.
    client = sentry_sdk.Client("", default_integrations=False, integrations=[AsyncioIntegration()])
    with sentry_sdk.isolation_scope() as scope:
        scope.set_client(client)
        patch_asyncio()
        try:
            yield
        finally:
            loop.set_task_factory(None)


@contextlib.contextmanager
def tasks_from_a_factory():
    """They start eagerly."""
    loop = asyncio.get_running_loop()
    loop.set_task_factory(asyncio.eager_task_factory)
    try:
        yield
    finally:
        loop.set_task_factory(None)
