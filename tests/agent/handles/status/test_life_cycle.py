"""Every cell of the handle's table of phases."""

from itertools import product

import pytest

from pydrm.agent.handles.status import life_cycle
from pydrm.agent.handles.status.life_cycle import Phase, Trigger

CELLS = list(product(Phase, Trigger))


def test_table_is_the_documented_one():
    lines = [line.split() for line in life_cycle.__doc__.splitlines() if line.strip()]
    triggers = next(words[1:] for words in lines if words[0] == "phase")
    documented = {
        (Phase[words[0]], Trigger[trigger]): Phase[words[0] if cell == "-" else cell]
        for words in lines
        if words[0] in Phase.__members__
        for trigger, cell in zip(triggers, words[1:], strict=True)
    }

    assert {(phase, trigger): phase.after(trigger) for phase, trigger in CELLS} == documented


def test_every_phase_is_reachable():
    reached = {Phase.WAITING}
    for _ in Phase:
        reached |= {phase.after(trigger) for phase, trigger in product(reached, Trigger)}

    assert reached == set(Phase)


def test_close_force_and_exit_are_never_undone():
    for phase, trigger in CELLS:
        after = phase.after(trigger)

        assert after.is_live <= phase.is_live, (phase, trigger)
        assert after.is_forced >= phase.is_forced, (phase, trigger)
        assert after.has_exited >= phase.has_exited, (phase, trigger)


@pytest.mark.parametrize("phase", Phase)
def test_endings_take_effect_in_every_phase(phase):
    released = phase.after(Trigger.RELEASE)

    assert (released.is_live, released.is_running, released.is_forced) == (False, False, phase.is_forced)
    assert phase.after(Trigger.FORCE).is_forced and not phase.after(Trigger.FORCE).is_live
    assert released.after(Trigger.TIMEOUT).is_forced
    assert phase.after(Trigger.EXIT).has_exited and not phase.after(Trigger.EXIT).is_running
