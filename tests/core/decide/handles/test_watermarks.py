"""Watermarks: one record for all resources of a node, and which holders get it."""

from __future__ import annotations

from pydrm.core.commands.handles import HandleRef, Release
from pydrm.core.commands.resources import RemoveResources
from pydrm.core.state.answers import Done, Refused
from tests.core.build import add, cluster


def test_the_next_holder_gets_the_watermark_of_a_dead_node() -> None:
    """It gets it beside the last checkpoint. Without a checkpoint there is none."""
    c = cluster("a", "b", resources=["r", "s"])
    node = c.holder("r")
    c.save("r", b"42")
    assert c.raise_watermark(node, 1000) == Done()
    c.expire(node)

    assert (c.saved("r"), c.watermark("r")) == (b"42", 1000)
    assert c.saved("s") is None


def test_a_watermark_counts_only_for_checkpoints_of_the_same_node() -> None:
    """A node that died before it saved a checkpoint of its own never acted for that resource."""
    c = cluster("a", "b", "c", resources=["r"])
    first = c.holder("r")
    c.save("r", b"42")
    c.raise_watermark(first, 1000)
    c.expire(first)
    second = c.holder("r")
    c.raise_watermark(second, 2000)
    c.expire(second)

    assert c.watermark("r") == 1000


def test_a_new_checkpoint_replaces_the_former_watermark() -> None:
    """Its handler knew the former watermark. Only later ones matter."""
    c = cluster("a", "b", "c", resources=["r"])
    first = c.holder("r")
    c.save("r", b"42")
    c.raise_watermark(first, 1000)
    c.expire(first)
    c.save("r", b"43")

    assert (c.saved("r"), c.watermark("r")) == (b"43", 0)


def test_a_watermark_never_goes_back() -> None:
    """The node may have acted up to the highest one, whatever its clock shows."""
    c = cluster("a", "b", resources=["r"])
    node = c.holder("r")
    c.save("r", b"42")
    c.raise_watermark(node, 1000)
    assert c.raise_watermark(node, 999) == Done()
    c.expire(node)

    assert c.watermark("r") == 1000


def test_an_ended_incarnation_raises_nothing() -> None:
    """A thawed node may not act any more."""
    c = cluster("a", "b", resources=["r"])
    node, incarnation = c.holder("r"), c.incarnation(c.holder("r"))
    c.save("r", b"42")
    c.raise_watermark(node, 1000)
    c.expire(node)

    assert isinstance(c.raise_watermark(node, 2000, incarnation), Refused)
    assert c.watermark("r") == 1000


def test_a_node_that_it_was_taken_from_by_force_may_have_acted_up_to_its_watermark() -> None:
    """That node lives, and has not saved a last checkpoint yet."""
    c = cluster("a", "b", resources=["r"])
    node = c.holder("r")
    c.save("r", b"42")
    c.raise_watermark(node, 1000)
    c.force("r")
    c.raise_watermark(node, 2000)

    assert c.holder("r") != node
    assert c.watermark("r") == 1000


def test_a_release_needs_no_watermark_if_its_handler_saved_when_it_was_asked_to_end() -> None:
    """Otherwise its checkpoint, if there is one, is from some earlier time."""
    for word, expected in (
        ((b"43", True), (b"43", 0)),
        ((b"43", False), (b"43", 1000)),
        ((b"", False), (b"42", 1000)),
    ):
        c = cluster("a", "b", resources=["r"])
        claim = c.claim("r")
        c.save("r", b"42")
        c.raise_watermark(claim.node, 1000)
        c.drain(claim.node)
        c.apply(Release(claim.node, claim.incarnation, (HandleRef("r", 0, claim.token, *word),)))

        assert (c.saved("r"), c.watermark("r")) == expected


def test_with_overlap_the_watermark_of_a_target_that_died_counts_too() -> None:
    """It had saved a checkpoint, so it may have acted."""
    c = cluster("a", resources=["r", "s", "t"], overlap=True)
    c.join("b")
    moving = next(name for name in ("r", "s", "t") if c.assignment(name).target is not None)
    c.save(moving, b"new", claim=c.target(moving))
    c.raise_watermark("b", 1000)
    c.expire("b")

    assert (c.saved(moving), c.watermark(moving)) == (b"new", 1000)


def test_a_watermark_is_kept_until_the_node_joins_anew() -> None:
    """And for as long as that incarnation has handles, because its resources go to others some at a time."""
    c = cluster("a", "b", resources=["r"])
    c.save("r", b"42")
    node, old = c.holder("r"), c.incarnation(c.holder("r"))
    c.raise_watermark(node, 1000)
    c.expire(node)
    assert (node, old) in c.state.watermarks
    c.join(node)

    assert not c.state.watermarks
    assert c.watermark("r") == 1000


def test_nothing_is_left_of_a_removed_resource() -> None:
    """A resource that is added later under the same id begins without a checkpoint."""
    c = cluster("a", "b", resources=["r"])
    c.save("r", b"42")
    c.raise_watermark(c.holder("r"), 1000)
    c.do(RemoveResources(("r",)))
    c.apply(add("r"))
    c.settle()

    assert c.saved("r") is None
