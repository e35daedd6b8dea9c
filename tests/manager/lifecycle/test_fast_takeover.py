"""Which nodes send exit notices, and what their sockets do when the process dies."""

import socket
import subprocess
import sys
from types import SimpleNamespace

import pytest

from pydrm.agent.handles.interface.kind import Kinds
from pydrm.agent.lease.lease import Lease
from pydrm.config.config import Config
from pydrm.errors import ConfigurationError
from pydrm.manager.lifecycle.fast_takeover import exit_notices
from pydrm.testing.simulation.exit_notices import SimNotices
from tests.support.waiting import PATIENCE_S

KIND = object()

QUEUES_AND_DIES = """
import contextlib, os, sys
from pydrm.agent.lease.fence import SHARED, Fence
from pydrm.agent.lease.unsent import OwnSocket

sock = OwnSocket()
Fence(resets_at_exit=sys.argv[2] == "True").register(SHARED, 1, sock)
sock.connect(("127.0.0.1", int(sys.argv[1])))
sock.setblocking(False)
sent = 0
with contextlib.suppress(BlockingIOError):
    while True:
        sent += sock.send(bytes(10_000))
print(sent, flush=True)
os.kill(os.getpid(), 9)
"""


def notices_of(setting: object, kinds: Kinds):
    host = SimpleNamespace(exit_notices=lambda: SimNotices("a", SimpleNamespace(connections={})))
    return exit_notices(Config.load(cluster="orders", node="a", fast_takeover=setting), kinds, host, Lease())


@pytest.mark.parametrize("setting", [None, False, "false"])
def test_fast_takeover_is_off_by_default(setting: object):
    assert notices_of(setting, Kinds()) is None


def test_an_invalid_setting_lists_the_valid_ones():
    with pytest.raises(ConfigurationError, match="must be true, false or \"always\", not 'yes'"):
        notices_of("yes", Kinds())


def test_built_in_kinds_and_source_plugins_keep_the_notice():
    kinds = Kinds()
    kinds.offer("websocket", lambda: KIND)
    kinds.register("source.customers", KIND)
    notices = notices_of(True, kinds)

    kinds.get("websocket")

    assert notices.withdrawn == ""


@pytest.mark.parametrize("setting", [True, "always"])
@pytest.mark.parametrize("how", ["registered before", "registered later", "installed"])
def test_a_custom_kind_withdraws_the_notice_unless_the_setting_is_always(how: str, setting: object):
    kinds = Kinds(find=lambda name: KIND)
    if how == "registered before":
        kinds.register("mqtt", KIND)
    notices = notices_of(setting, kinds)
    if how == "registered later":
        kinds.register("mqtt", KIND)

    kinds.get("mqtt")

    assert ("the custom kind 'mqtt'" in notices.withdrawn) == (setting is True)


@pytest.mark.costly
@pytest.mark.skipif(sys.platform != "linux", reason="fast takeover needs Linux")
@pytest.mark.parametrize("resets", [True, False])
def test_data_that_is_queued_when_the_process_dies_is_discarded(resets: bool):
    with socket.create_server(("127.0.0.1", 0)) as server:
        command = [sys.executable, "-c", QUEUES_AND_DIES, str(server.getsockname()[1]), str(resets)]
        sent = int(subprocess.run(command, capture_output=True, check=False, timeout=PATIENCE_S).stdout)
        received = 0
        with server.accept()[0] as connection:
            try:
                while data := connection.recv(1 << 20):
                    received += len(data)
            except ConnectionResetError:
                assert resets

    assert (received < sent) == resets
