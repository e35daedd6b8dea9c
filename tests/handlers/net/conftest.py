"""Runs a scenario on each kind of event loop."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from tests.handlers.net.deaf_server import RunScenario
from tests.support.waiting import PATIENCE_S


@pytest.fixture(params=["asyncio", "uvloop"])
def run_scenario(request: pytest.FixtureRequest) -> RunScenario:
    new_loop = pytest.importorskip(request.param).new_event_loop

    def run(scenario: Callable[[], Awaitable[None]]) -> None:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(asyncio.wait_for(scenario(), PATIENCE_S))

    return run
