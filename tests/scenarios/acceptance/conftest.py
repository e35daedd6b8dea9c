import os
from collections.abc import Iterator

import pytest

from pydrm.testing.processes.node import NodeProcess
from tests.scenarios.acceptance.forks import Forks

# aiohttp loads the system's CA certificates on import, which takes a tenth of a node's start. No test needs them.
os.environ["SSL_CERT_FILE"] = os.devnull


@pytest.fixture(scope="session", autouse=True)
def forks() -> Iterator[None]:
    """Fork nodes from a template, which saves half a second of CPU time for imports per node."""
    with Forks() as forks, pytest.MonkeyPatch.context() as patch:
        patch.setattr(NodeProcess, "start_process", forks.start)
        yield


@pytest.fixture
def rounds() -> range:
    """Return the repetition count: ten with PYDRM_ACCEPTANCE=long, otherwise two. All must pass."""
    return range(10 if os.environ.get("PYDRM_ACCEPTANCE") == "long" else 2)
