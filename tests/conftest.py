"""For all tests: what the machine, and the program that starts them, would otherwise change about their outcome."""

from __future__ import annotations

import gc
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

# A shell starts what runs in its background with SIGINT ignored, and `nohup` does the same with SIGHUP. The nodes that
# tests start would inherit that, and the tests that interrupt a node would wait for ever.
for number, handler in ((signal.SIGINT, signal.default_int_handler), (signal.SIGHUP, signal.SIG_DFL)):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, handler)

# Many images of containers set this. The tests start hundreds of nodes and commands, and without bytecode each of these
# processes would first compile all modules, which takes longer than most tests.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Reading the certificates of all authorities of the system takes 40 ms of the processor. aiohttp does it when it is
# imported, so each node does when it starts. No node in a test talks to anybody that one of them has signed for.
ENVIRONMENT = dict(os.environ)
os.environ["SSL_CERT_FILE"] = os.devnull

# Those with nodes in the process of the tests that are about something else than the end of a lease.
LONG_LEASES = ("handlers", "manager", "sources", "test_secret_policy.py", "test_probes.py")


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Collect tests without the collector of garbage: each worker makes a million objects, and all of them stay."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.enable()


@pytest.fixture(scope="session")
def environment() -> dict[str, str]:
    """The variables with which the tests were started, for programs that fetch something from outside."""
    return ENVIRONMENT


@pytest.fixture(autouse=True)
def _long_leases(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """While other processes keep the cores busy, a node may come too late to renew a lease of two seconds."""
    parts = request.path.relative_to(Path(__file__).parent).parts
    if parts[0] in LONG_LEASES or (parts[0] != "simulation" and parts[-1] in LONG_LEASES):
        from pydrm import ResourceManager  # here, because importing it writes bytecode

        defaults = ResourceManager.__init__.__kwdefaults__
        monkeypatch.setitem(defaults, "lease_ttl", 60.0)
        monkeypatch.setitem(defaults, "stall_timeout", 60.0)
