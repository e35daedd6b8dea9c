"""The marks of deleted, unlisted and misdirected resources, takeovers by a source, and a webhook's own pause."""

import msgspec
import pytest
from msgspec.structs import replace

from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.nodes import Describe
from pydrm.core.commands.resources import (
    AddResources,
    MarkDeleted,
    MarkMisdirected,
    MarkUnlisted,
    PauseResources,
    RemoveResources,
    ResumeResources,
    SetCheckpoint,
    TakeOver,
    WantedResource,
)
from pydrm.core.commands.settings import Form, RaiseProtocol
from pydrm.core.decide.configured import kept_definition
from pydrm.core.decide.unlisted import unlisted_since
from pydrm.core.state.records.capabilities import CONFIG_HOOK
from pydrm.core.state.records.definitions import APPLIED, DELETED, MISDIRECTED, UNLISTED, UNLISTED_MARK, Definition
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import LEASE_TTL_MS, VOTERS, Cluster, add, join, through_bytes

KINDS = ("source.list", "webhook", "websocket")
HOOK = Definition("hook", "webhook", b"\x80", topics=("ann",))
WANTED = WantedResource("hook", "webhook", ("ann",))


def with_sources(*configs, protocol=10):
    """The nodes have these digests. The sources "old" and "new" are configured, and "old" owns `HOOK`."""
    machine = Cluster()
    machine.apply(Form("orders", VOTERS[:3], LEASE_TTL_MS))
    for name in "abc":
        machine.apply(replace(join(name, nonce=name, directory=name), protocol=11))
    machine.apply(RaiseProtocol(protocol))
    for name, config in zip("abc", configs or ["new"] * 3, strict=True):
        machine.do(Describe(name, machine.incarnation(name), KINDS, hooks=(CONFIG_HOOK + config,)))
    machine.do(AddResources(tuple(Definition(id, "source.list", b"\x80") for id in ("old", "new")), if_absent=True))
    machine.do(AddResources((HOOK,), source=handle(machine, "old")))
    return machine


def handle(machine, source):
    return HandleRef(source, 0, machine.token(source))


def take(machine, wanted=WANTED):
    return machine.do(TakeOver(handle(machine, "new"), (wanted,)))


def pause_of(machine):
    suspension = machine.record("hook").suspension
    return suspension and suspension.reason


def test_takeover_changes_only_the_owner_and_can_be_repeated():
    machine = with_sources()
    machine.save("hook", b"\x01")
    before = machine.record("hook"), machine.assignment("hook")

    marks = [machine.do(MarkDeleted("new", ("old",), True)) for _ in range(2)]
    assert through_bytes(machine.state).records["old"].definition.deleted
    responses = [take(machine) for _ in range(2)]

    assert marks == responses == [Done(updated=1), Done()]
    assert (machine.record("hook"), machine.assignment("hook")) == (before[0].amended(source="new"), before[1])
    assert machine.saved("hook") == b"\x01"


def test_canary_marks_nothing():
    machine = with_sources("new", "new", "old")

    assert machine.do(MarkDeleted("new", ("old",), True)) == Rejected(Reason.STALE, "c has another configuration")
    assert take(machine) == Done(foreign=("hook",))


@pytest.mark.parametrize("marked", [(), ("new",), ("old", "new")], ids=str)
def test_only_a_source_that_exists_takes_over_from_one_that_is_deleted(marked):
    machine = with_sources()
    machine.do(MarkDeleted("new", marked, True))

    assert take(machine) == Done(foreign=("hook",))


def test_any_node_can_undo_a_mark():
    machine = with_sources()
    machine.do(MarkDeleted("new", ("old",), True))

    assert machine.do(MarkDeleted("another", ("old",), False)) == Done(updated=1)
    assert take(machine) == Done(foreign=("hook",))


def test_of_what_the_app_has_added_only_a_source_of_an_unknown_kind_is_marked():
    machine = with_sources()
    machine.do(add("feed"))
    machine.do(AddResources((Definition("known", "source.list", b"\x80"), Definition("lost", "source.lost", b"\x80"))))

    assert machine.do(MarkDeleted("new", ("feed", "known", "lost", "hook", "missing"), True)) == Done(updated=1)
    assert machine.record("lost").definition.deleted


def test_source_from_pydrm_apply_is_marked_like_one_that_the_app_has_added():
    machine = with_sources()
    machine.do(AddResources((Definition(APPLIED, "source.list", b"\x80"),)))
    machine.do(AddResources((Definition("lost", "source.lost", b"\x80"),), source=handle(machine, APPLIED)))

    assert machine.do(MarkDeleted("new", ("lost",), True)) == Done(updated=1)
    assert (machine.record("lost").definition.deleted, machine.record("lost").owner) == (True, APPLIED)


def test_entry_does_not_replace_a_deleted_source_with_its_id():
    machine = with_sources()
    machine.do(MarkDeleted("new", ("old",), True))

    assert take(machine, WantedResource("old", "websocket", ())) == Done(foreign=("old",))


@pytest.mark.parametrize(
    ("changes", "is_kept"), [({"topics": ("ann", "news")}, True), ({"topics": ("bob",)}, False), ({"kind": "x"}, False)]
)
def test_resource_is_removed_if_the_entry_may_be_another_customers(changes, is_kept):
    machine = with_sources()
    machine.do(MarkDeleted("new", ("old",), True))

    take(machine, replace(WANTED, **changes))

    assert (kept_definition(machine.state, "hook") is not None) == is_kept


@pytest.mark.parametrize(
    ("reason", "checkpoint", "is_taken"),
    [
        (UNLISTED, None, True),
        ("unpaid", None, False),
        ("unpaid", lambda pause: {UNLISTED_MARK: pause}, True),
        ("unpaid", lambda pause: {UNLISTED_MARK: pause - 1}, False),
        ("unpaid", lambda pause: {1: [2], UNLISTED_MARK: "text"}, False),
        ("unpaid", lambda pause: {1: [2], UNLISTED_MARK: pause}, True),
        ("unpaid", lambda pause: b"bytes", False),
    ],
)
def test_paused_webhook_is_taken_over_only_if_it_is_unlisted(reason, checkpoint, is_taken):
    machine = with_sources()
    machine.do(PauseResources(("hook",), reason))
    if checkpoint:
        value = checkpoint(machine.record("hook").suspension.number)
        machine.do(SetCheckpoint("hook", msgspec.msgpack.encode(value)))

    assert take(machine) == (Done(updated=1) if is_taken else Done(foreign=("hook",)))
    assert pause_of(machine) == reason


def test_misdirected_webhook_stays_paused_until_it_is_added_again():
    machine = with_sources()

    assert machine.do(MarkMisdirected(handle(machine, "new"), ("hook",))) == Done()
    responses = [machine.do(MarkMisdirected(handle(machine, "old"), ("hook",))) for _ in range(2)]
    assert (responses, pause_of(machine)) == ([Done(updated=1), Done()], MISDIRECTED)
    machine.do(PauseResources(("hook",), "unpaid"))
    assert pause_of(machine) == "unpaid"
    machine.do(ResumeResources(("hook",)))
    assert pause_of(machine) == MISDIRECTED

    machine.do(AddResources((HOOK,), source=handle(machine, "old")))
    machine.do(ResumeResources(("hook",)))

    assert pause_of(machine) is None


@pytest.mark.parametrize(
    ("protocol", "first", "second", "stays"),
    [
        (10, DELETED, PauseResources(("hook",), "unpaid"), "unpaid"),
        (9, DELETED, PauseResources(("hook",), "unpaid"), DELETED),
        (10, DELETED, PauseResources(("hook",), "gone", disabled=True), DELETED),
        (10, DELETED, PauseResources(("hook",), UNLISTED), DELETED),
        (10, UNLISTED, PauseResources(("hook",), "unpaid"), UNLISTED),
        (10, "unpaid", PauseResources(("hook",), DELETED), "unpaid"),
    ],
)
def test_only_the_app_replaces_a_pause_that_a_list_would_end(protocol, first, second, stays):
    machine = with_sources(protocol=protocol)
    machine.do(PauseResources(("hook",), first))

    machine.do(second)

    assert pause_of(machine) == stays


@pytest.mark.parametrize(
    ("protocol", "reason", "stays"),
    [(10, DELETED, None), (10, MISDIRECTED, None), (10, "unpaid", "unpaid"), (10, UNLISTED, UNLISTED), (9, "a", None)],
)
def test_resume_for_a_returning_entry_ends_no_other_pause(protocol, reason, stays):
    machine = with_sources(protocol=protocol)
    machine.do(PauseResources(("hook",), reason))

    machine.do(ResumeResources(("hook",), only_awaiting_listing=True))

    assert pause_of(machine) == stays


@pytest.mark.parametrize(("protocol", "missing"), [(10, ("hook",)), (9, ())])
def test_app_is_told_that_it_has_not_paused_an_unlisted_webhook(protocol, missing):
    machine = with_sources(protocol=protocol)
    machine.do(PauseResources(("hook",), UNLISTED))

    assert machine.do(PauseResources(("hook",), "unpaid", by_app=True)) == Done(missing=missing)


# --- paused resources that their source lacks -------------------------------------------------------------------------

FEED = Definition("feed", "websocket", b"\x80")


def with_unlisted_feed():
    machine = with_sources(protocol=11)
    machine.do(AddResources((FEED,), source=handle(machine, "old")))
    machine.do(PauseResources(("feed",), "unpaid", by_app=True))
    assert machine.do(MarkUnlisted(handle(machine, "old"), ("feed",))) == Done(updated=1)
    return machine


def test_mark_of_an_unlisted_resource_is_stored_and_keeps_its_first_time():
    machine = with_unlisted_feed()
    since = unlisted_since(machine.state, "feed")

    assert machine.do(MarkUnlisted(handle(machine, "old"), ("feed",))) == Done()
    assert unlisted_since(through_bytes(machine.state), "feed") == since == machine.state.next_number - 1


def test_unlisted_mark_needs_protocol_11():
    machine = with_sources()

    assert machine.do(MarkUnlisted(handle(machine, "old"), ("hook",))).reason is Reason.UNSUPPORTED


@pytest.mark.parametrize(
    ("source", "reason", "is_removed"),
    [("new", "unpaid", False), ("old", None, False), ("old", DELETED, False), ("old", "unpaid", True)],
    ids=["another owner", "running", "paused with its source", "being removed"],
)
def test_only_the_owner_marks_a_resource_and_only_for_a_pause_of_the_app(source, reason, is_removed):
    machine = with_sources(protocol=11)
    if reason:
        machine.do(PauseResources(("hook",), reason))
    if is_removed:
        machine.do(RemoveResources(("hook",)))

    assert machine.do(MarkUnlisted(handle(machine, source), ("hook", "absent"))) == Done()


def test_unlisted_resource_is_not_resumed():
    machine = with_unlisted_feed()

    assert machine.do(ResumeResources(("feed",))) == Done(missing=("feed",))
    assert machine.record("feed").suspension.reason == "unpaid"


@pytest.mark.parametrize("by", ["source", "app", "configuration"])
@pytest.mark.parametrize(("fields", "stays_unlisted"), [(FEED.fields, False), (b"other", True)])
def test_only_the_same_definition_lists_a_resource_again(by, fields, stays_unlisted):
    machine = with_unlisted_feed()
    source = handle(machine, "old") if by == "source" else None

    machine.do(AddResources((replace(FEED, fields=fields),), if_absent=by == "configuration", source=source))

    assert (unlisted_since(machine.state, "feed") is not None) == stays_unlisted
    assert machine.record("feed").suspension.reason == "unpaid"


def test_resource_that_is_added_after_its_removal_is_not_unlisted():
    machine = with_unlisted_feed()
    machine.do(RemoveResources(("feed",)))

    machine.do(AddResources((replace(FEED, fields=b"other", unlisted=1),)))
    machine.settle()

    assert (machine.record("feed").definition.unlisted, machine.record("feed").suspension) == (0, None)


def test_takeover_lists_a_resource_again_and_keeps_its_pause():
    machine = with_unlisted_feed()

    take(machine, WantedResource("feed", "websocket", ()))

    assert machine.record("feed").definition == replace(FEED, source="new")
    assert machine.record("feed").suspension.reason == "unpaid"


# --- a webhook's own pause --------------------------------------------------------------------------------------------


def edit(machine, **fields):
    machine.do(AddResources((replace(HOOK, fields=msgspec.msgpack.encode(fields)),)))


@pytest.mark.parametrize(
    ("protocol", "pauser", "fields", "is_resumed"),
    [
        (11, "disabled", {"url": "new"}, True),
        (10, "disabled", {"url": "new"}, False),
        (11, "disabled", {"url": "old", "timeout": 5}, False),
        (11, "by_app", {"url": "new"}, False),
    ],
)
def test_only_a_new_url_ends_a_pause_and_only_the_webhooks_own(protocol, pauser, fields, is_resumed):
    machine = with_sources(protocol=protocol)
    edit(machine, url="old")
    machine.settle()
    machine.do(PauseResources(("hook",), "gone", **{pauser: True}))
    machine.settle()

    edit(machine, **fields)

    assert (pause_of(machine), "hook" in machine.held()) == ((None, True) if is_resumed else ("gone", False))


def test_new_url_does_not_resume_a_webhook_that_its_source_has_unlisted():
    """The id may be another customer's, who would get the waiting events."""
    machine = with_sources(protocol=11)
    machine.do(PauseResources(("hook",), "gone", disabled=True))
    machine.settle()
    machine.do(SetCheckpoint("hook", msgspec.msgpack.encode({UNLISTED_MARK: machine.record("hook").suspension.number})))

    edit(machine, url="new")

    assert pause_of(machine) == "gone"


@pytest.mark.parametrize(("protocol", "pause"), [(10, "gone"), (11, None)])
def test_response_of_the_former_url_does_not_pause_an_edited_webhook(protocol, pause):
    machine = with_sources(protocol=protocol)
    edit(machine, url="new")

    machine.do(PauseResources(("hook",), "gone", disabled=True))

    assert pause_of(machine) == pause
