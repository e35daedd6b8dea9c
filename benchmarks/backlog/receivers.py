"""The customers' servers, and their records. They run in a thread of the benchmark's process."""

import asyncio
import re
import threading
import time
from array import array

_ID = re.compile(rb"(?i)\r\nwebhook-id: *([dh])(\d+)")
_LENGTH = re.compile(rb"(?i)\r\ncontent-length: *(\d+)")
_ACCEPTED = b"HTTP/1.1 204 No Content\r\n\r\n"
_SLOW_S = 0.5


class Receivers:
    """
    Attributes:
        copies: How often each event of the receiver that was down has arrived.
        distinct: How many of those have arrived.
        slow_from: From this many on, that receiver is slow, so that its catch-up can't end before the next fault.
        healthy: When each event of the healthy customers has arrived, by its number.
    """

    def __init__(self, events: int) -> None:
        self.copies = array("I", bytes(4 * events))
        self.distinct = self.slow_from = 0
        self.healthy: dict[int, list[float]] = {}
        self._loop = asyncio.new_event_loop()
        threading.Thread(target=self._loop.run_forever, daemon=True).start()

    def listen(self, port: int) -> None:
        asyncio.run_coroutine_threadsafe(asyncio.start_server(self._serve, "127.0.0.1", port), self._loop).result()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while True:
                head = await reader.readuntil(b"\r\n\r\n")
                body = await reader.readexactly(int(_LENGTH.search(head)[1]))
                customer, number = _ID.search(head).groups()
                if customer == b"h":
                    self.healthy.setdefault(int(number), []).append(time.monotonic())
                elif body.startswith(number + b" "):
                    await self._record(int(number))
                writer.write(_ACCEPTED)
        except asyncio.IncompleteReadError, ConnectionError:
            writer.close()

    async def _record(self, number: int) -> None:
        self.distinct += not self.copies[number]
        self.copies[number] += 1
        if self.distinct > self.slow_from:
            await asyncio.sleep(_SLOW_S)
