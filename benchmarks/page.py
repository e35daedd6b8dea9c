"""
Measures how smoothly the admin page shows many resources, in Debian's Chromium:

    pip install playwright && python -m benchmarks.page --resources 10000

It prints the CPU time of the page's longest task: while it fills its list, while scrolling, while 1,000 resources
change as well, and while the list is sorted by a live figure. A task above 50 ms is noticeable (W3C, Long Tasks API).
The node is a real one, alone and in memory. Its resources receive a few messages and then idle.
"""

import argparse
import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from typing import Any

from playwright.async_api import Browser, Page, async_playwright

from benchmarks.requirements import require
from pydrm import Hold, Resource, ResourceManager
from pydrm.admin import AdminServer

SCROLL = """async () => {
  const grid = document.getElementById("resources");
  for (let step = 1; step <= 300; step++) {
    grid.scrollTop = (grid.scrollHeight * step) / 300;
    await new Promise(requestAnimationFrame);
  }
}"""


@contextlib.asynccontextmanager
async def measured(browser: Browser, page: Page, name: str) -> AsyncIterator[None]:
    """Print the longest task of the page's main thread during the body."""
    await browser.start_tracing(page=page, categories=["toplevel", "devtools.timeline"])
    yield
    events: list[dict[str, Any]] = json.loads(await browser.stop_tracing())["traceEvents"]
    names = {(event["pid"], event["tid"]): event["args"]["name"] for event in events if event["name"] == "thread_name"}
    own = [event for event in events if names.get((event["pid"], event["tid"])) == "CrRendererMain"]
    print(f"{name}: {max(event.get('tdur', 0) for event in own) / 1000:.0f} ms")


async def measure(browser: Browser, drm: ResourceManager, url: str, count: int) -> None:
    page = await browser.new_page()
    async with measured(browser, page, f"filling the list of {count:,}"):
        await page.goto(url)
        await page.get_by_text(f"{count:,}", exact=True).first.wait_for()
    async with measured(browser, page, "scrolling through it"):
        await page.evaluate(SCROLL)
    changed = [f"r{number}" for number in range(min(count, 1000))]
    async with measured(browser, page, f"the same while {len(changed):,} of them change"):
        scrolling = asyncio.create_task(page.evaluate(SCROLL))
        while not scrolling.done():
            await drm.pause(*changed)
            await asyncio.sleep(1)
            await drm.resume(*changed)
            await asyncio.sleep(1)
    async with measured(browser, page, "scrolling while sorted by the last message, which fetches all figures"):
        await page.get_by_role("button", name="Last message").click()
        await page.evaluate(SCROLL)
        await asyncio.sleep(5)


async def main(count: int, browser: str) -> None:
    drm = ResourceManager(cluster="page", node="a", lease_ttl=30)

    @drm.handler("idle", guarded=True)
    async def idle(hold: Hold) -> None:
        hold.ready()
        hold.note_message(hold.token % 97)
        await asyncio.Event().wait()

    async with drm, AdminServer(drm, "127.0.0.1:0") as server, async_playwright() as driver:
        resources: list[Any] = [Resource(f"r{number}", kind="idle") for number in range(count)]
        await drm.add(*resources, timeout=60)
        chromium = await driver.chromium.launch(executable_path=browser)
        await measure(chromium, drm, server.url, count)
        await chromium.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description="Measure the longest tasks of the admin page.")
    parser.add_argument("--resources", type=int, default=10_000)
    parser.add_argument("--browser", default="/usr/bin/chromium")
    arguments = parser.parse_args()
    require(programs=[arguments.browser])
    asyncio.run(main(arguments.resources, arguments.browser))
