"""
`FrameSplitter`: cuts a server's bytes between frames, so that most messages bypass the parser. Sans I/O.

The parser of `websockets` runs several generators for each frame, which is a third of a message's cost. But a *plain*
frame needs no parser: it is a whole text or binary message within one read, unmasked, without a reserved
bit, and within `max_size`. All other bytes are passed on at once. So only `websockets` buffers a frame, rejects one or
answers one, and it does so as early as without the splitter.
"""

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

    def split(self, data: bytes, start: int, stop: int) -> list[Run]:
        """
        Return the runs that make up `data[start:stop]`, which must follow the runs of the previous call.

        If a plain frame begins before *stop*, the last run includes all of it. So a large message is only copied once.
        After a frame that the parser rejects, payloads mean nothing.
        """
        if self._missing >= stop - start:
            self._missing -= stop - start
            return [(stop - start, [], 0)]
        # Where the current run and the next frame begin. The first run is the rest of a frame that the parser has.
        run_start, frame_start = start, start + self._missing
        if self._header:
            data = self._header + data[start:stop]
            run_start, frame_start, stop = len(self._header), 0, len(data)

        runs: list[Run] = []
        payloads: list[Payload] = []
        total, end, max_size, ping_sizes = 0, len(data), self._max_size, self._ping_sizes
        while frame_start < stop and (body := frame_start + 2) <= end:
            first, size = data[frame_start], data[frame_start + 1]
            if size > _SIZE_IN_8:
                first = 0  # it is masked
            elif size >= _SIZE_IN_2:
                body += 2 if size == _SIZE_IN_2 else 8
                if body > end:
                    break
                size = int.from_bytes(data[frame_start + 2 : body])
            frame_end = body + size
            is_whole = frame_start >= run_start and frame_end <= end
            if _TEXT <= first <= _BINARY and is_whole and size <= max_size and size not in ping_sizes:
                if not payloads and frame_start > run_start:
                    # A run for the parser ends here.
                    runs.append((frame_start - run_start, [], 0))
                    run_start = frame_start
                payloads.append((data[body:frame_end], first == _TEXT))
                total += size
            elif payloads:
                # A run of plain frames ends here.
                runs.append((frame_start - run_start, payloads, total))
                run_start, payloads, total = frame_start, [], 0
            frame_start = frame_end

        if payloads:
            runs.append((frame_start - run_start, payloads, total))
            run_start, stop = frame_start, max(stop, frame_start)
        if run_start < stop:
            runs.append((stop - run_start, [], 0))
        self._header, self._missing = data[frame_start:stop], max(frame_start - stop, 0)
        return runs
