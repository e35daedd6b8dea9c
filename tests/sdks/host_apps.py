"""Things that an ordinary application does to asyncio's tasks, which the integrations must tolerate."""

import asyncio
import contextlib


async def survive_a_task_group():
    """Before Python 3.13, this leaves the current task's number of cancellation requests raised."""

    async def fail():
        raise OSError("the cache is down")

    with contextlib.suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())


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
    """They start eagerly, from Python 3.12."""
    loop = asyncio.get_running_loop()
    loop.set_task_factory(getattr(asyncio, "eager_task_factory", lambda _, work, **more: asyncio.Task(work, **more)))
    try:
        yield
    finally:
        loop.set_task_factory(None)
