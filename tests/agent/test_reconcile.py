"""The agent's action for each combination of desired state and handle stage."""

import pytest
from msgspec.structs import replace

from pydrm.agent.reconcile import Action, ActionType, Desired, Ending, HandleStage, desired, ending_of, reconcile
from pydrm.core.state.records.assignments import Assignment, Holder, Phase
from pydrm.core.state.records.definitions import Definition, Record, Suspension, SuspensionCause

ME = ("a", 3)
RECORD = Record(Definition("r1", "websocket", b""), revision=5)


def mine(token: int, revision: int = 5) -> Holder:
    return Holder("a", 3, token, revision)


def other(token: int, revision: int = 5) -> Holder:
    return Holder("b", 4, token, revision)


def assignment(phase: Phase, holder: Holder | None = None, target: Holder | None = None, **more: object) -> Assignment:
    return Assignment("r1", 0, phase, holder=holder, target=target, **more)


def actions(wanted: dict[int, Desired], had: dict[int, HandleStage]) -> list[Action]:
    return list(reconcile(wanted, had))


@pytest.mark.parametrize(
    ("situation", "expected"),
    [
        (assignment(Phase.HELD, mine(7)), {7: Desired.OPEN}),
        (assignment(Phase.HELD, mine(7, revision=4)), {7: Desired.KEEP}),
        (assignment(Phase.HELD, other(7)), {}),
        (assignment(Phase.WAITING), {}),
        (assignment(Phase.OPENING, mine(7), other(8)), {7: Desired.OPEN}),
        (assignment(Phase.OPENING, other(7), mine(8)), {8: Desired.OPEN}),
        (assignment(Phase.OPENING, mine(7, revision=4), mine(8)), {7: Desired.KEEP, 8: Desired.OPEN}),
        (assignment(Phase.RELEASING, mine(7)), {7: Desired.RELEASE}),
        (assignment(Phase.RELEASING, mine(7), mine(8)), {7: Desired.RELEASE, 8: Desired.OPEN}),
        (assignment(Phase.RELEASING, other(7), mine(8, revision=4)), {8: Desired.KEEP}),
        (assignment(Phase.REMOVING, mine(7), mine(8)), {7: Desired.RELEASE, 8: Desired.RELEASE}),
        (assignment(Phase.HELD, other(9), excluded=(mine(7),)), {7: Desired.FORCE_CLOSE}),
    ],
)
def test_each_own_claim_has_a_desired_state(situation: Assignment, expected: dict[int, Desired]) -> None:
    assert desired(situation, RECORD, ME) == expected


def test_claim_of_a_former_incarnation_is_ignored() -> None:
    """Its lease is over, and another node may open the resource."""
    former = Holder("a", 2, 7, 5)

    assert desired(assignment(Phase.HELD, former), RECORD, ME) == {}


def test_unmanaged_resource_has_no_desired_state() -> None:
    assert desired(None, None, ME) == {}
    assert desired(assignment(Phase.HELD, mine(7)), None, ME) == {}


@pytest.mark.parametrize(
    ("wanted_now", "stage", "action"),
    [
        (Desired.OPEN, None, ActionType.OPEN),
        (Desired.OPEN, HandleStage.LIVE, None),
        (Desired.OPEN, HandleStage.CLOSING, None),
        (Desired.OPEN, HandleStage.GONE, None),
        (Desired.KEEP, None, None),
        (Desired.KEEP, HandleStage.LIVE, None),
        (Desired.KEEP, HandleStage.CLOSING, None),
        (Desired.KEEP, HandleStage.GONE, None),
        (Desired.RELEASE, None, ActionType.RELEASE),
        (Desired.RELEASE, HandleStage.LIVE, ActionType.CLOSE),
        (Desired.RELEASE, HandleStage.CLOSING, None),
        (Desired.RELEASE, HandleStage.GONE, ActionType.RELEASE),
        (Desired.FORCE_CLOSE, None, ActionType.RELEASE),
        (Desired.FORCE_CLOSE, HandleStage.LIVE, ActionType.FORCE_CLOSE),
        (Desired.FORCE_CLOSE, HandleStage.CLOSING, ActionType.FORCE_CLOSE),
        (Desired.FORCE_CLOSE, HandleStage.GONE, ActionType.RELEASE),
        (None, HandleStage.LIVE, ActionType.FORCE_CLOSE),
        (None, HandleStage.CLOSING, ActionType.FORCE_CLOSE),
        (None, HandleStage.GONE, ActionType.FORGET),
    ],
)
def test_each_desire_and_stage_leads_to_one_action(
    wanted_now: Desired | None, stage: HandleStage | None, action: ActionType | None
) -> None:
    wanted = {7: wanted_now} if wanted_now else {}
    had = {7: stage} if stage else {}

    assert actions(wanted, had) == ([Action(action, 7)] if action else [])


def test_released_token_is_never_reopened() -> None:
    """Its release may be on its way through the log; the next holder opens then."""
    assert actions({7: Desired.OPEN}, {7: HandleStage.GONE}) == []


def test_a_release_is_proposed_even_if_nothing_was_ever_opened() -> None:
    """Otherwise a resource that moves on before it was opened would wait for ever."""
    assert actions({7: Desired.RELEASE}, {}) == [Action(ActionType.RELEASE, 7)]


def test_nothing_is_opened_beside_a_handle_of_a_former_incarnation() -> None:
    wanted, had = {9: Desired.OPEN}, {7: HandleStage.CLOSING}

    assert actions(wanted, had) == [Action(ActionType.FORCE_CLOSE, 7)]
    assert actions(wanted, {}) == [Action(ActionType.OPEN, 9)]


def test_with_overlap_the_new_definition_is_opened_beside_the_old_one() -> None:
    wanted = desired(assignment(Phase.OPENING, mine(7, revision=4), mine(8)), RECORD, ME)

    assert actions(wanted, {7: HandleStage.LIVE}) == [Action(ActionType.OPEN, 8)]


@pytest.mark.parametrize(
    ("cause", "ending"), [(SuspensionCause.PAUSED, Ending.PAUSE), (SuspensionCause.QUARANTINED, Ending.DISCARD)]
)
def test_pause_delivers_the_queue_unlike_a_quarantine(cause: SuspensionCause, ending: Ending) -> None:
    record = replace(RECORD, suspension=Suspension(cause, "", 1))

    assert ending_of(assignment(Phase.RELEASING, mine(7)), record, 7) is ending
