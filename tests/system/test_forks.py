"""Forked children neither keep nor disturb a node's descriptors."""

import os
import socket
import subprocess
import sys

import pytest

from pydrm.system.forks import keep_from_children
from tests.system.child import in_child


def test_a_connection_ends_with_the_parent_although_a_child_lives_on():
    ours, theirs = socket.socketpair()
    keep_from_children(ours.fileno())
    ready, done = os.pipe(), os.pipe()

    pid = os.fork()
    if pid == 0:
        theirs.close()
        os.write(ready[1], b"x")
        os.read(done[0], 1)
        os._exit(0)
    os.read(ready[0], 1)
    theirs.settimeout(10)
    ours.close()
    ended = theirs.recv(1)
    os.write(done[1], b"x")
    os.waitpid(pid, 0)
    theirs.close()
    for end in (*ready, *done):
        os.close(end)

    assert ended == b""


@pytest.mark.slow
def test_the_connection_of_the_parent_works_on_after_a_thousand_forks():
    """Nothing is shut in the child, and what its objects close is /dev/null."""
    # In a process of its own: a fork of pytest, with all that it has in memory, takes 20 times as long.
    ran = subprocess.run([sys.executable, "-c", FORK_OFTEN], capture_output=True, text=True)

    assert (ran.stdout, ran.stderr) == ("{0} still here\n", "")


FORK_OFTEN = """
import socket
from pydrm.system.forks import keep_from_children
from tests.system.child import in_child

ours, theirs = socket.socketpair()
keep_from_children(ours.fileno())
codes = {in_child(ours.close) for _ in range(1000)}
ours.send(b"still here")
print(codes, theirs.recv(100).decode())
"""


def test_reused_descriptor_stays_open_in_the_child():
    """It is the app's own."""
    ours, theirs = socket.socketpair()
    keep_from_children(ours.fileno())
    number = ours.fileno()
    ours.close()
    theirs.close()
    mine, others = socket.socketpair()
    with mine, others:
        assert number in (mine.fileno(), others.fileno())

        code = in_child(lambda: mine.send(b"from the child"))

        assert code == 0
        assert others.recv(100) == b"from the child"


def test_child_at_the_descriptor_limit_still_closes_inherited_sockets():
    """No number is free for /dev/null until one of the parent's is closed."""
    program = """
import os, resource, socket, sys
from pydrm.system.forks import keep_from_children
ours, theirs = socket.socketpair()
keep_from_children(ours.fileno())
resource.setrlimit(resource.RLIMIT_NOFILE, (ours.fileno() + 2, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
fill = []
try:
    while True:
        fill.append(os.dup(0))
except OSError:
    pass
if os.fork() == 0:
    theirs.close()
    try:
        ours.getsockname()
    except OSError:
        os._exit(0)
    os._exit(1)
sys.exit(os.waitstatus_to_exitcode(os.wait()[1]))
"""
    done = subprocess.run([sys.executable, "-c", program], timeout=60, check=False)

    assert done.returncode == 0
