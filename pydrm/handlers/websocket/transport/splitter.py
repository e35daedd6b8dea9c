"""
`FrameSplitter`: cuts a server's bytes between frames, so that most messages bypass the parser. Sans I/O.

The parser of `websockets` runs several generators for each frame, which is a third of a message's cost. But a *plain*
frame needs no parser: it is a whole text or binary message within one slice of a read, unmasked, without a reserved
bit, and within `max_size`. All other bytes are passed on at once. So only `websockets` buffers a frame, rejects one or
answers one, and it does so as early as without the splitter.
"""

from __future__ import annotations

from collections.abc import Container

from pydrm.handlers.websocket.transport.receive_buffer import Payload

# The first byte of a plain frame, and the second byte if the size follows in 2 or 8 more (RFC 6455, section 5.2).
_TEXT, _BINARY = 0x81, 0x82
_SIZE_IN_2, _SIZE_IN_8 = 126, 127

# A number of consecutive bytes; and if they are plain frames, their payloads and the total size of those.
Run = tuple[int, list[Payload], int]


class FrameSplitter:
    """
    Args:
        ping_sizes: The sizes of messages that may be text pings, and so don't count as plain.
    """

    __slots__ = ("_header", "_max_size", "_missing", "_ping_sizes")

    def __init__(self, max_size: int, ping_sizes: Container[int] = ()) -> None:
        self._max_size = max_size
        self._ping_sizes = ping_sizes
        # Of a frame that was passed on in part: its header while that is incomplete, and then the bytes still to come.
        self._header = b""
        self._missing = 0

    def split(self, data: bytes | memoryview) -> list[Run]:
        """Return the runs that *data* consists of. After a frame that the parser rejects, payloads mean nothing."""
        if self._missing >= len(data):
            self._missing -= len(data)
            return [(len(data), [], 0)]
        runs: list[Run] = []
        payloads: list[Payload] = []
        run_start, start, total = len(self._header), self._missing, 0
        data = self._header + data
        end, max_size, ping_sizes = len(data), self._max_size, self._ping_sizes
        while (body := start + 2) <= end:
            first, size = data[start], data[start + 1]
            if size > _SIZE_IN_8:
                first = 0  # it is masked
            elif size >= _SIZE_IN_2:
                if (body := body + (2 if size == _SIZE_IN_2 else 8)) > end:
                    break
                size = int.from_bytes(data[start + 2 : body])
            stop = body + size
            is_whole = start >= run_start and stop <= end
            if _TEXT <= first <= _BINARY and is_whole and size <= max_size and size not in ping_sizes:
                if not payloads and start > run_start:
                    runs.append((start - run_start, [], 0))
                    run_start = start
                payloads.append((data[body:stop], first == _TEXT))
                total += size
            elif payloads:
                runs.append((start - run_start, payloads, total))
                run_start, payloads, total = start, [], 0
            start = stop
        if payloads:
            runs.append((start - run_start, payloads, total))
            run_start = start
        if run_start < end:
            runs.append((end - run_start, [], 0))
        self._header, self._missing = data[start:], max(start - end, 0)
        return runs
