"""`PublishedWatch`: when an id is older than the window, by this node's own clock."""

from pydrm.agent.leader.published import PUBLISHED_WINDOW_S, PublishedWatch
from pydrm.core.commands.event_store import ForgetPublished
from pydrm.core.state.event_store_changes import IdRemembered
from pydrm.core.state.records.events import Published
from pydrm.core.state.state import State, evolve


def remember(watch: PublishedWatch, number: int, now: float) -> None:
    watch.record(IdRemembered(Published(f"e{number}", number, 1)), now)


def test_leader_expires_ids_after_the_deduplication_window() -> None:
    """Ids expire in one-minute buckets, and never early."""
    watch = PublishedWatch()
    for number in range(1, 200):
        remember(watch, number, now=float(number))
    over = PUBLISHED_WINDOW_S + 199

    assert watch.due(PUBLISHED_WINDOW_S, leads_since=0.0) == []
    assert watch.due(over, leads_since=None) == []
    assert watch.due(over, leads_since=0.0) == [ForgetPublished(199)]
    assert watch.due(over + 0.1, leads_since=0.0) == []
    watch.forgot(199)
    assert watch.due(over + 10, leads_since=0.0) == []


def test_no_id_expires_early() -> None:
    """Whichever bucket it falls into."""
    for now in range(0, 400, 7):
        watch = PublishedWatch()
        known = {number: float(number) for number in range(1, 200)}
        for number, at in known.items():
            remember(watch, number, at)
        for forget in watch.due(PUBLISHED_WINDOW_S + now, leads_since=0.0):
            assert all(now >= known[number] for number in known if number <= forget.through)


def test_the_memory_for_a_day_of_ids_is_bounded() -> None:
    """However many ids there are."""
    watch = PublishedWatch()
    for number in range(20_000):
        remember(watch, number, now=number / 10)

    assert len(watch._published) < 40


def test_ids_from_a_snapshot_age_from_the_restore() -> None:
    """They are kept longer than needed, never shorter."""
    state = State()
    evolve(state, IdRemembered(Published("e5", 5, 1)))
    watch = PublishedWatch()
    watch.restored(state, now=50.0)

    assert watch.due(PUBLISHED_WINDOW_S + 49, leads_since=0.0) == []
    assert watch.due(PUBLISHED_WINDOW_S + 50, leads_since=0.0) == [ForgetPublished(5)]
