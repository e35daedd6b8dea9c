"""
A process with two linked nodes that runs out of file descriptors for a few seconds. Run by test_hostile_clients.

    python -m tests.engine.starved_node ADDRESS_A ADDRESS_B

It prints "starved", then the number of frames received and of asyncio errors meanwhile, then "fed". It exits when its
standard input closes.
"""

import asyncio
import logging
import os
import resource
import sys

from pydrm.engine.links.frames import Vote
from tests.engine.peers import Peer, running
from tests.support.waiting import until

STARVED_S = 3.0


class Count(logging.Handler):
    count = 0

    def emit(self, record: logging.LogRecord) -> None:
        self.count += 1


async def main(addresses: dict[str, str]) -> None:
    # Count the errors of one attempt. How many retries fit into the time depends on the machine's load.
    asyncio.constants.ACCEPT_RETRY_DELAY = STARVED_S
    complaints = Count()
    logging.getLogger("asyncio").addHandler(complaints)
    a, b = Peer("a", addresses, "ab"), Peer("b", addresses, "ab")
    async with running(a, b):
        await until(lambda: a.links and b.links and not a.is_connecting and not b.is_connecting)
        hoard = hoarded()
        say("starved")
        deadline = asyncio.get_running_loop().time() + STARVED_S
        sent = errors = 0
        while asyncio.get_running_loop().time() < deadline:
            a.transport.send("b", Vote(sent))
            sent += 1
            errors = complaints.count
            await asyncio.sleep(0.02)
        await until(lambda: len(b.frames) == sent)
        say(f"{len(b.frames)} {errors} {a.events} {b.events}".replace("'", ""))
        for descriptor in hoard:
            os.close(descriptor)
        say("fed")
        await asyncio.get_running_loop().run_in_executor(None, sys.stdin.read)


def say(line: str) -> None:
    sys.stdout.write(line + "\n")
    sys.stdout.flush()


def hoarded() -> list[int]:
    """Use up all remaining file descriptors."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (100, hard))
    hoard: list[int] = []
    try:
        while True:
            hoard.append(os.dup(0))
    except OSError:
        return hoard


if __name__ == "__main__":
    asyncio.run(main({"a": sys.argv[1], "b": sys.argv[2]}))
