"""The transport is tested on each kind of event loop."""

from tests.handlers.net.conftest import run_scenario

__all__ = ["run_scenario"]
