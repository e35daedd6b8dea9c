"""How often the mark of a handle with waiting messages is reported."""

import asyncio
import contextlib
from types import SimpleNamespace

from pydrm.agent.handles.status.life_cycle import Phase
from pydrm.agent.health.waiting_messages import CHECK_S, WaitingMessages
from pydrm.core.commands.handles import HandleReport, Report
from pydrm.core.commands.settings import RaiseProtocol
from pydrm.core.decide.protocol import PROTOCOL
from pydrm.core.state.records.assignments import Condition
from tests.core.timed_cluster import timed_cluster
from tests.support.virtual_time import VirtualTime


class Feed:
    """A handle whose reports are applied at once. `marks` has the mark of each report."""

    key, phase = ("r0000", 0), Phase.WAITING
    hands_over_messages = False

    def __init__(self, protocol):
        self.machine = timed_cluster(1, resources=1, protocol=protocol)
        self.token, self.has_waiting_messages, self.marks = self.machine.token("r0000"), False, []
        self.watch = WaitingMessages(self.machine, SimpleNamespace(sleep=asyncio.sleep), Feed.report)

    def fail(self):
        self.has_waiting_messages = True
        self.report()

    def report(self):
        self.watch.changed(self)
        self.marks.append(self.watch.is_marked(self))
        report = HandleReport(*self.key, self.token, Condition.OPEN, has_waiting_messages=self.marks[-1])
        self.machine.do(Report("a", self.machine.incarnation("a"), (report,)))


def marks_after(scenario, protocol=PROTOCOL):
    async def main():
        feed = Feed(protocol)
        task = asyncio.create_task(feed.watch.run())
        await scenario(feed)
        await asyncio.sleep(3 * CHECK_S)
        task.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await task
        return feed.marks

    with VirtualTime() as clock:
        return clock.run(main())


def test_lasting_outage_is_reported_once_and_so_is_its_end():
    async def scenario(feed):
        feed.fail()
        await asyncio.sleep(20 * CHECK_S)
        feed.has_waiting_messages = False

    assert marks_after(scenario) == [True, False]


def test_brief_failures_keep_the_mark_and_add_one_report():
    async def scenario(feed):
        for _ in range(30):
            feed.fail()
            feed.has_waiting_messages = False
            await asyncio.sleep(CHECK_S / 3)

    assert marks_after(scenario) == [*[True] * 30, False]


def test_outage_that_began_under_protocol_9_is_reported_after_the_upgrade():
    async def scenario(feed):
        feed.fail()
        await asyncio.sleep(3 * CHECK_S)
        feed.machine.do(RaiseProtocol(PROTOCOL))

    assert marks_after(scenario, protocol=9) == [False, True]
