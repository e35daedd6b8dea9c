"""The websockets of a deployed example, as the third party's log shows them."""

import re
import textwrap
import time
from collections.abc import Callable

from pydrm.testing.diary import Diary, DiaryEntry

__all__ = ["IDS", "PATH", "Feeds", "eventually", "with_feeds"]

IDS = ("btc", *(f"feed{number}" for number in range(1, 12)))
PATH = "/r/{id}?node={node}&token={token}"

_RESOURCE = re.compile(r"^( *)\[\[pydrm\.resources\]\]\n(?:\1\w+ = .*\n)+", re.MULTILINE)


def with_feeds(text: str, address: str = "") -> str:
    """Return a file's text with a websocket for each of `IDS`. With *address*, they connect to that host and port."""
    [found] = _RESOURCE.finditer(text)
    entry = re.sub('url = ".*"', f'url = "ws://{address}{PATH}"', found[0]) if address else found[0]
    return text.replace(found[0], "\n".join(entry.replace('id = "btc"', f'id = "{id}"') for id in IDS))


def eventually(condition: Callable[[], object], problem: Callable[[], str] = str, *, timeout_s: float = 240) -> None:
    """Like `wait_until`, for conditions that start a process, and for platforms that back off for minutes."""
    deadline_s = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline_s, problem()
        time.sleep(0.5)


class Feeds:
    """*read* returns the log of `pydrm.testing.third_party`, and *describe* the platform's state after a timeout."""

    def __init__(self, read: Callable[[], str], describe: Callable[[], str] = str) -> None:
        self._read = read
        self._describe = describe

    def log(self) -> Diary:
        return Diary(map(DiaryEntry.from_line, self._read().split("\n")[:-1]))

    def connections(self) -> dict[str, int]:
        """Return the number of each feed's open connection. It changes whenever the feed reconnects."""
        return {id: stays[-1].connection for id, stays in self.log().held().items()}

    def holders(self) -> dict[str, str]:
        return {id: stays[-1].node for id, stays in self.log().held().items()}

    def wait_until_held(self, *, not_by: Callable[[str], bool] = lambda node: False, after: int = -1) -> None:
        """Wait until each feed has one connection, with a number above *after*, from a node that isn't excluded."""

        def is_held() -> bool:
            held = self.log().held()
            stays = [held[id][0] for id in IDS if len(held.get(id, ())) == 1]
            return sum(stay.connection > after and not not_by(stay.node) for stay in stays) == len(IDS)

        eventually(is_held, lambda: f"held: {self.holders()}\n{textwrap.indent(self._describe(), '  ')}")

    def assert_one_holder(self) -> None:
        """Assert that no feed was ever open twice, and that each new holder had a higher fencing token."""
        log = self.log()
        assert [str(overlap) for overlap in log.overlaps()] == []
        assert log.tokens_out_of_order() == []
