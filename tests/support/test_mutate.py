"""The mutants of `tests/support/mutate.py`."""

import socket
import subprocess
import sys
from types import ModuleType, SimpleNamespace

import pytest

from tests.support import mutate
from tests.support.mutate import ROOT, SWITCH, with_switches

SOURCE = '''"""A module."""
def may_write(token, is_paused):
    assert token > 0
    if token == 7 and not is_paused:
        return "yes"
    return "never" if token < 7 else "no"
'''


def test_each_mutant_changes_one_condition_in_the_changed_lines(monkeypatch):
    switch, module, mutants = ModuleType("mutation_switch"), {}, []
    exec(SWITCH, vars(switch))
    monkeypatch.setitem(sys.modules, "mutation_switch", switch)
    exec(with_switches("m.py", SOURCE, {4, 5}, mutants), module)

    results = {}
    for switch.active, name in [(None, "original"), *enumerate(f"{one.condition}: {one.forced}" for one in mutants)]:
        results[name] = [module["may_write"](*arguments) for arguments in [(7, False), (6, False), (7, True)]]

    assert results == {
        "original": ["yes", "never", "no"],
        "token == 7: True": ["yes", "yes", "no"],
        "is_paused: False": ["yes", "never", "yes"],
        "token == 7 and (not is_paused): False": ["no", "never", "no"],
    }


# The machine's own listener stands for everything outside.
CONNECT = """
import socket, sys
from tests.support.mutate import leave_the_network

socket.if_nameindex = lambda: [(1, "lo"), (2, "eth0")]
leave_the_network()
with socket.create_server(("127.0.0.1", 0)) as inside:
    for address in (inside.getsockname(), ("127.0.0.1", int(sys.argv[1]))):
        print(socket.socket().connect_ex(address) == 0)
        inside.close()
"""


@pytest.mark.costly
@pytest.mark.linux
def test_mutants_reach_only_their_own_loopback():
    with socket.create_server(("127.0.0.1", 0)) as outside:
        command = [sys.executable, "-c", CONNECT, str(outside.getsockname()[1])]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    if "cannot create a network namespace" in done.stderr or "PermissionError" in done.stderr:
        pytest.skip("cannot create a network namespace here")
    assert (done.stdout.split(), done.stderr) == (["True", "False"], "")


def test_no_mutant_runs_without_a_network_namespace(monkeypatch):
    monkeypatch.setattr(socket, "if_nameindex", lambda: [(1, "lo"), (2, "eth0")])
    monkeypatch.setattr(mutate.ctypes, "CDLL", lambda name: SimpleNamespace(unshare=lambda flags: -1))
    monkeypatch.setattr(sys, "argv", ["mutate.py", "HEAD"])

    with pytest.raises(SystemExit, match="cannot create a network namespace"):
        mutate.main()
