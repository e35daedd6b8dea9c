"""`drm.budgets`, on a real node."""

import asyncio

import pytest

from pydrm import Hold, Resource, ResourceManager
from tests.support.waiting import until


def manager(**options: object) -> ResourceManager:
    drm = ResourceManager(cluster="orders", node="a", **options)

    @drm.handler("feed")
    async def feed(hold: Hold) -> None:
        hold.ready()
        await asyncio.Event().wait()

    return drm


def test_a_budget_is_set_kept_shown_and_removed() -> None:
    """As many resources are open as the budget allows, and all of them once it is removed."""

    async def main() -> None:
        async with manager(budgets={"api.example.com": {"connections": 2, "sessions_per_day": 100}}) as drm:
            feeds = [Resource(f"r{number}", kind="feed", budget="api.example.com") for number in range(5)]
            await drm.add(feeds)
            await until(lambda: sum(row["state"] == "open" for row in drm.resources()) == 2)
            await asyncio.sleep(0.5)
            (row,) = drm.budgets.list()
            assert (row["group"], row["connections"], row["connected"]) == ("api.example.com", 2, 2)
            assert (row["resources"], row["sessions"], row["held_back"]) == (5, 2, None)
            assert sum(row["state"] == "open" for row in drm.resources()) == 2

            await drm.budgets.set("api.example.com", connections=3)
            await until(lambda: sum(row["state"] == "open" for row in drm.resources()) == 3)
            assert await drm.budgets.remove("api.example.com")
            assert not await drm.budgets.remove("api.example.com")
            await until(lambda: all(row["state"] == "open" for row in drm.resources()))
            assert drm.budgets.list() == []

    asyncio.run(main())


def test_configured_budgets_do_not_replace_those_that_the_app_has_set() -> None:
    async def main() -> None:
        drm = manager(budgets={"g": {"connections": 2}})
        async with drm:
            await drm.budgets.set("g", connections=9)
            await drm.start()
            assert [row["connections"] for row in drm.budgets.list()] == [9]

    asyncio.run(main())


@pytest.mark.sampled(every=7)
@pytest.mark.parametrize(
    "name", ["LOCALHOST", "localhost:26100", "ws://localhost:26100/feed", "localhost.", " localhost"]
)
@pytest.mark.parametrize("first", ["budget", "resources"])
def test_budget_matches_its_host_in_any_spelling(name: str, first: str) -> None:
    """A budget is there to prevent a ban."""

    async def main() -> None:
        async with manager() as drm:
            feeds = [Resource(f"r{number}", kind="feed", budget="localhost") for number in range(3)]
            if first == "budget":
                await drm.budgets.set(name, connections=1)
            await drm.add(feeds)
            if first == "resources":
                assert await drm.budgets.set(name, connections=1) == ("localhost",)
            limits = {row["group"]: (row["connections"], row["resources"]) for row in drm.budgets.list()}
            assert limits["localhost"] == (1, 3)

            assert await drm.budgets.remove(name)
            assert drm.budgets.list() == []

    asyncio.run(main())


def test_a_group_of_the_exact_name_comes_first() -> None:
    async def main() -> None:
        async with manager(budgets={"Feeds": {"connections": 5}}) as drm:
            await drm.add(Resource("r1", kind="feed", budget="localhost:443"), Resource("r2", kind="feed"))

            assert await drm.budgets.set("localhost:443", connections=2) == ("localhost:443",)
            assert [row["group"] for row in drm.budgets.list()] == ["Feeds", "localhost:443"]

    asyncio.run(main())
