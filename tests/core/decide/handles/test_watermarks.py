"""Watermarks: one record for all resources of a node, and which holders get it."""

from msgspec.structs import replace

from pydrm.core.commands.handles import HandleRef, Release
from pydrm.core.commands.resources import RemoveResources
from pydrm.core.decide.draft import Draft
from pydrm.core.state.responses import Done, Rejected
from tests.core.build import add, cluster


def test_the_next_holder_gets_the_watermark_of_a_dead_node() -> None:
    """It comes with the last checkpoint. Without a checkpoint there is no watermark."""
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


def test_watermark_never_decreases() -> None:
    """The node may have acted up to the highest one, whatever its clock shows."""
    c = cluster("a", "b", resources=["r"])
    node = c.holder("r")
    c.save("r", b"42")
    c.raise_watermark(node, 1000)
    assert c.raise_watermark(node, 999) == Done()
    c.expire(node)

    assert c.watermark("r") == 1000


def test_ended_incarnation_cannot_raise_its_watermark() -> None:
    """A node that resumes after a freeze must not act."""
    c = cluster("a", "b", resources=["r"])
    node, incarnation = c.holder("r"), c.incarnation(c.holder("r"))
    c.save("r", b"42")
    c.raise_watermark(node, 1000)
    c.expire(node)

    assert isinstance(c.raise_watermark(node, 2000, incarnation), Rejected)
    assert c.watermark("r") == 1000


def test_watermark_of_a_forcibly_released_holder_applies() -> None:
    """That node is still alive and has not saved its final checkpoint."""
    c = cluster("a", "b", resources=["r"])
    node = c.holder("r")
    c.save("r", b"42")
    c.raise_watermark(node, 1000)
    c.force("r")
    c.raise_watermark(node, 2000)

    assert c.holder("r") != node
    assert c.watermark("r") == 1000


def test_release_with_a_final_checkpoint_needs_no_watermark() -> None:
    """Otherwise its checkpoint, if any, is out of date."""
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


def test_watermark_is_kept_until_the_node_rejoins() -> None:
    """It is also kept while that incarnation has handles, because its resources are reassigned in batches."""
    c = cluster("a", "b", resources=["r"])
    c.save("r", b"42")
    node, old = c.holder("r"), c.incarnation(c.holder("r"))
    c.raise_watermark(node, 1000)
    c.expire(node)
    assert (node, old) in c.state.watermarks
    c.join(node)

    assert not c.state.watermarks
    assert c.watermark("r") == 1000


def test_removed_resource_leaves_no_watermark_state() -> None:
    """A resource that is added later under the same id begins without a checkpoint."""
    c = cluster("a", "b", resources=["r"])
    c.save("r", b"42")
    c.raise_watermark(c.holder("r"), 1000)
    c.do(RemoveResources(("r",)))
    c.apply(add("r"))
    c.settle()

    assert c.saved("r") is None


def test_watermark_of_a_checkpoint_is_never_lowered() -> None:
    c = cluster("a", "b", resources=["r"])
    c.save("r", b"42")
    c.raise_watermark("a", 1000)
    draft = Draft(c.state)
    draft.save(replace(c.state.checkpoints["r", 0], watermark_us=2000))

    draft.keep_watermark(("r", 0), c.claim("r"))

    assert draft.checkpoint(("r", 0)).watermark_us == 2000
