"""The order in which `Database` admits queries, without a database."""

import asyncio
import random

import pytest

from pydrm.integrations._priority import Level, Priority, current_priority, prioritized
from pydrm.integrations.postgres.slots import SHARED, Slots

pytestmark = pytest.mark.anyio

APP, NESTED = Priority(), Priority(depth=1)
LOAD, LOCK, SAVE = Priority(Level.LOAD), Priority(Level.LOCK), Priority(Level.SAVE)


@pytest.fixture
def anyio_backend():
    return "asyncio"


async def ask(slots, *priorities):
    tasks = [asyncio.create_task(slots.take(one)) for one in priorities]
    await asyncio.sleep(0)
    return tasks


@pytest.mark.parametrize(
    ("priority", "spares"), [(APP, 0), (NESTED, 1), (Priority(depth=2), 1), (LOAD, 1), (LOCK, 1), (SAVE, 2)]
)
async def test_spare_slots_are_only_used_after_the_shared_ones(priority, spares):
    slots = Slots(3)
    await ask(slots, *[priority] * 3)
    assert slots.needed == 3

    tasks = await ask(slots, *[priority] * 5)

    assert sum(task.done() for task in tasks) == spares == slots.needed - 3


async def test_save_is_admitted_whatever_else_hangs():
    slots = Slots(1)
    await ask(slots, *[APP, NESTED, LOAD, Priority(Level.LOAD, 1), LOCK] * 3)

    [save] = await ask(slots, SAVE)

    assert save.done()


async def test_save_that_hangs_delays_no_load():
    slots = Slots(1)
    await ask(slots, APP, SAVE)

    [load] = await ask(slots, LOAD)

    assert load.done()


async def test_free_slot_goes_to_refreshes_then_to_nested_queries_and_then_in_order():
    slots, order = Slots(1), []
    await ask(slots, APP, NESTED, SAVE, SAVE)
    for number, task in enumerate(await ask(slots, APP, NESTED, LOAD, APP, SAVE, LOCK, SAVE)):
        task.add_done_callback(lambda _, number=number: order.append(number))

    while len(order) < 7:
        slots.release(SHARED)
        await asyncio.sleep(0)

    assert order == [4, 6, 5, 1, 0, 2, 3]


@pytest.mark.parametrize("seed", range(5))
async def test_cancelled_calls_leak_no_slot(seed):
    async def query(priority):
        group = await slots.take(priority)
        try:
            await asyncio.sleep(0)
        finally:
            slots.release(group)

    slots, chance, tasks = Slots(2), random.Random(seed), []
    for _ in range(300):
        tasks += [asyncio.create_task(query(chance.choice([APP, APP, NESTED, LOAD, SAVE]))) for _ in range(3)]
        await asyncio.sleep(0)
        chance.choice(tasks[-12:]).cancel()
    await asyncio.wait(tasks)

    assert slots.needed == 2
    assert [task.done() for task in await ask(slots, APP, APP, APP)] == [True, True, False]


async def test_task_loses_the_priority_of_a_block_that_has_ended():
    async def watch():
        seen = []
        for _ in range(3):
            seen.append(current_priority())
            await asyncio.sleep(0)
        return seen

    with prioritized(Level.LOAD):
        with prioritized(Level.LOAD, depth=1):
            task = asyncio.create_task(watch())
            await asyncio.sleep(0)
        await asyncio.sleep(0)

    assert await task == [Priority(Level.LOAD, 1), LOAD, APP]
    assert current_priority() == APP
