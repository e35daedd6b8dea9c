"""The mutants of `tests/mutate.py`."""

import sys
from types import ModuleType

from tests.mutate import SWITCH, with_switches

SOURCE = '''"""A module."""
from __future__ import annotations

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
    exec(with_switches("m.py", SOURCE, {5, 6}, mutants), module)

    results = {}
    for switch.active, name in [(None, "original"), *enumerate(f"{one.condition}: {one.forced}" for one in mutants)]:
        results[name] = [module["may_write"](*arguments) for arguments in [(7, False), (6, False), (7, True)]]

    assert results == {
        "original": ["yes", "never", "no"],
        "token == 7: True": ["yes", "yes", "no"],
        "is_paused: False": ["yes", "never", "yes"],
        "token == 7 and (not is_paused): False": ["no", "never", "no"],
    }
