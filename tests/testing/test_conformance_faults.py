"""Each fault of `check_kind` really happens: a handler fails if it mishandles that fault alone."""

import asyncio

import pytest

from pydrm import Permanent, Resource
from pydrm.testing.conformance import check_kind
from tests.support.virtual_time import VirtualTime


class Server:
    is_up = False
    sessions = 0

    async def start(self):
        self.is_up = True

    async def stop(self):
        self.is_up = False

    def is_held(self):
        return self.sessions > 0


def check(mishandled, monkeypatch):
    """Check a handler with one mistake, and return the faults that it met."""
    server = Server()
    met = set()

    def mishandles(fault):
        met.add(fault)
        return fault == mishandled

    async def handler(hold):
        await asyncio.sleep(0.05)  # fetches a token
        if not server.is_up:
            raise Permanent("down") if mishandles("refusal") else ConnectionError("down")
        server.sessions += 1
        ending = "release during login"
        try:
            await asyncio.sleep(0.2)
            ending = "release"
            hold.ready()
            while server.is_up or mishandles("disconnect"):
                await asyncio.sleep(0.05)
            ending = "disconnect"
            raise ConnectionError("disconnected")
        finally:
            if not mishandles(ending if hold.valid else "expiry"):
                server.sessions -= 1

    monkeypatch.setattr("pydrm.testing.conformance.checked.PATIENCE_S", 3.0)
    with VirtualTime() as clock:
        monkeypatch.setattr("pydrm.system.clock.SystemClock.now", lambda self: clock.now())
        clock.run(check_kind(handler, Resource("r", kind="mine"), server))
    return met


ERRORS = {
    "release": "was released, but",
    "release during login": "as soon as it had connected",
    "expiry": "the lease expired",
    "disconnect": "still reported open",
    "refusal": "no failure was reported",
}


def test_correct_handler_meets_every_fault_and_passes(monkeypatch):
    assert check(None, monkeypatch) == ERRORS.keys()


@pytest.mark.parametrize("fault", ERRORS)
def test_mishandled_fault_is_reported(fault, monkeypatch):
    with pytest.raises(AssertionError, match=ERRORS[fault]):
        check(fault, monkeypatch)
