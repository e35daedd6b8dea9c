"""
Generates `stored/unicode.log.xz`: a random log whose free texts have characters that only some Python versions know.

Each entry is stored with the last 32 bits of the digest after it. After releasing a command or adding a Unicode
version, run `python -m tests.scenarios.compatibility.unicode_log`, and then `test_unicode_log.py` on each supported
Python.

The log avoids one known exception, which waits for a new protocol (see docs/decisions/README.md): `repr` escapes the
characters that its Python doesn't know. `State.digest` uses it, so `digest_of` substitutes `ascii`. The rejections of
`_QUOTING` use it too, so they are kept out of the state.
"""

import lzma
from enum import Enum
from itertools import count
from typing import Any
from unittest import mock

import msgspec
from msgspec.structs import asdict, replace

from pydrm.core.codec import encode_entry, encode_request
from pydrm.core.command_table import COMMANDS
from pydrm.core.commands.event_store import PublishTo
from pydrm.core.commands.handles import HandleReport
from pydrm.core.commands.request import Request
from pydrm.core.commands.resources import Move, SetCheckpoint
from pydrm.core.commands.settings import EndRecovery, StartTokens
from pydrm.core.machine import decide
from pydrm.core.state.responses import Rejected
from pydrm.core.state.state import State
from tests.core import random_log
from tests.scenarios.compatibility.stored_cluster import STORED

PATH = STORED / "unicode.log.xz"
REQUESTS = 1500

# Python 3.11 has Unicode 14, and each later version has the next of these.
RECENT = (
    "\U0001fa77\U00011f51",  # 15.0: an emoji and a digit
    "\u2ffc\U0002ebf0",  # 15.1: a symbol and an ideograph
    "\U0001fae9\U00010d50",  # 16.0: an emoji and a capital letter
    "\U0001faea\U00016ea0",  # 17.0: the same
)

# These need a new or a recovered cluster, and have no free text.
RARE_COMMANDS = {StartTokens, EndRecovery}

_QUOTING = (Move, PublishTo, SetCheckpoint)
# All other strings count as free text, so that a new field is covered.
_ASCII_FIELDS = {"address", "cluster_id", "config", "directory", "name", "node", "nonce", "process", "replica_id"}


class UnicodeLog(random_log.RandomLog):
    def _next(self) -> Request:
        request: Request = with_recent(super()._next())
        if isinstance(request.command, _QUOTING) and isinstance(decide(self.state, request.command).response, Rejected):
            return Request(request.command)  # without an id, the response isn't cached
        return request


def with_recent(value: Any, field: str = "") -> Any:
    """Return *value* with recent characters after each free text. Equal texts stay equal. Idempotent."""
    if field in _ASCII_FIELDS or isinstance(value, Enum):
        return value
    match value:
        case HandleReport(detail=""):
            return with_recent(replace(value, detail="refused"))
        case msgspec.Struct():
            return replace(value, **{name: with_recent(one, name) for name, one in asdict(value).items()})
        case tuple():
            return tuple(with_recent(one, field) for one in value)
        case dict():
            return {with_recent(name): with_recent(one) for name, one in value.items()}
        case bytes() if field == "fields" and not value.isascii():
            fields = msgspec.msgpack.decode(value)
            return msgspec.msgpack.encode({name: with_recent(one) for name, one in fields.items()})
        case str() if field in ("kind", "kinds") and value != "poll":
            return value  # built in
        case str() if field in ("topic", "topics"):
            return ".".join(word if word in "*#" else with_recent(word) for word in value.split("."))
        case str() if value and value.isascii():
            return value + RECENT[ord(value[-1]) % len(RECENT)]
    return value


def digest_of(state: State) -> int:
    with mock.patch("pydrm.core.state.state.repr", ascii):
        return state.digest & 0xFFFFFFFF


def generate() -> list[tuple[bytes, int]]:
    """Return the first log in which every command but the rare ones changes the state."""
    with mock.patch.object(random_log, "SOURCES", list(map(with_recent, random_log.SOURCES))):
        for seed in count():
            log, entries, missing = UnicodeLog(seed, newest=True), [], COMMANDS.keys() - RARE_COMMANDS
            for request, outcome in log.go_on(REQUESTS):
                entries.append((encode_entry([encode_request(request)]), digest_of(log.state)))
                if outcome.changes:
                    missing.discard(type(request.command))
            if not missing:
                break
    return entries


if __name__ == "__main__":
    PATH.write_bytes(lzma.compress(msgspec.msgpack.encode(generate())))
