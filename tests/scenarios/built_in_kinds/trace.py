"""What has happened to one resource, and the rules that it has broken."""

import asyncio
import contextlib
import random

_LINES_SHOWN = 15


class Trace:
    """
    Attributes:
        random: Shared by the resource's server, callbacks and faults.
        violations: Each broken rule, with the events before it.
    """

    def __init__(self, seed):
        self.random = random.Random(seed)
        self.lines, self.violations = [], []
        self._loop = asyncio.get_running_loop()
        self._noted = asyncio.Event()

    def note(self, text):
        """Record an event. This may be called from any thread."""
        self.lines.append(f"{self._loop.time():.4f} {text}")
        self._loop.call_soon_threadsafe(self._noted.set)

    def violate(self, rule):
        self.violations.append("\n    ".join([rule, *self.lines[-_LINES_SHOWN:]]))

    def latency_s(self):
        """Return how long a response or a call takes."""
        return self.random.choice([0, 0, 0, 0.01, 0.2])

    async def random_moment(self):
        """Wait until 0 to 25 iterations of the event loop after the next event, which may be at any `await`."""
        await asyncio.sleep(0)
        self._noted.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self.random.choice([0, 0.3, 0.3])):
                await self._noted.wait()
        for _ in range(self.random.randint(0, self.random.choice([3, 25]))):
            await asyncio.sleep(0)
