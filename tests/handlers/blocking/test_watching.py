"""Whether a plain callback has done I/O must not depend on how long it takes."""

import json
import socket
import sys

import pytest

from pydrm.agent.handles.work.buffered import Repeat
from pydrm.handlers.blocking.watching import watched


def ignore(text):
    data = json.loads(text)
    if not isinstance(data, dict) or data.get("type", "").startswith("ping"):
        return


def compute(text):
    sum(range(500_000))


def send(text):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        ours.send(text.encode())


@pytest.mark.parametrize(("function", "did_work"), [(ignore, False), (compute, False), (send, True)])
def test_only_io_counts_as_work(function, did_work):
    repeat = Repeat(0.5, is_watched=True, has_waited=True)

    watched(repeat, function, '{"type": "ping"}')

    assert (repeat.did_work, sys.getprofile()) == (did_work, None)


def test_profiler_of_the_app_is_left_alone():
    def profiler(frame, event, argument):
        pass

    repeat = Repeat(0.5, is_watched=True, has_waited=True)
    sys.setprofile(profiler)
    try:
        watched(repeat, ignore, "{}")

        assert (repeat.did_work, sys.getprofile()) == (True, profiler)
    finally:
        sys.setprofile(None)
