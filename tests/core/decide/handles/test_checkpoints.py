"""Checkpoints: a holder saves them, and the next holder gets them."""

from pydrm.core.commands.handles import HandleRef, Release, Save, SaveCheckpoints
from pydrm.core.commands.resources import RemoveResources
from pydrm.core.state.records.checkpoints import CHECKPOINT_BYTES_MAX
from pydrm.core.state.responses import Done, Reason, Rejected
from tests.core.build import add, cluster


def test_next_holder_receives_the_checkpoint() -> None:
    """Regardless of what happens to the node that saved it."""
    c = cluster("a", "b", resources=["r"])
    assert c.save("r", b"42") == Done()
    c.expire(c.holder("r"))

    assert c.saved("r") == b"42"


def test_former_holder_cannot_save_a_checkpoint() -> None:
    """A node that resumes after a freeze must not roll back its successor's checkpoint."""
    c = cluster("a", "b", resources=["r"])
    old = c.claim("r")
    c.drain(old.node)
    c.release("r")
    c.save("r", b"newer")

    assert c.save("r", b"older", claim=old) == Done(missing=(str(old.token),))
    assert c.saved("r") == b"newer"


def test_an_ended_incarnation_is_refused() -> None:
    """All checkpoints in the command are rejected."""
    c = cluster("a", "b", resources=["r"])
    old = c.claim("r")
    c.expire(old.node)

    rejected = c.save("r", b"late", claim=old)
    assert isinstance(rejected, Rejected)
    assert c.saved("r") is None


def test_releasing_holder_can_still_save() -> None:
    """Its last checkpoint is the one that counts."""
    c = cluster("a", "b", resources=["r"])
    c.drain(c.holder("r"))

    assert c.save("r", b"last") == Done()


def test_release_carries_the_final_checkpoint() -> None:
    """So the next holder gets it together with the assignment."""
    c = cluster("a", "b", resources=["r"])
    claim = c.claim("r")
    c.drain(claim.node)
    c.apply(Release(claim.node, claim.incarnation, (HandleRef("r", 0, claim.token, b"last"),)))

    assert c.holder("r") != claim.node
    assert c.saved("r") == b"last"


def test_with_overlap_the_newer_token_wins() -> None:
    """The old holder keeps running briefly, with an older position."""
    c = cluster("a", resources=["r", "s", "t"], overlap=True)
    c.join("b")
    moving = next(name for name in ("r", "s", "t") if c.assignment(name).target is not None)
    assert c.save(moving, b"new", claim=c.target(moving)) == Done()

    assert c.save(moving, b"old") == Done(missing=(str(c.claim(moving).token),))
    assert c.saved(moving) == b"new"


def test_with_overlap_the_old_holder_may_save_again_once_the_target_is_gone() -> None:
    """The target may have saved without ever opening. The old holder continues and must be able to save."""
    c = cluster("a", resources=["r", "s", "t"], overlap=True)
    c.join("b")
    moving = next(name for name in ("r", "s", "t") if c.assignment(name).target is not None)
    c.save(moving, b"new", claim=c.target(moving))
    c.expire("b")

    assert c.holder(moving) == "a"
    assert c.save(moving, b"old goes on") == Done()
    assert c.saved(moving) == b"old goes on"


def test_checkpoint_is_removed_with_its_resource() -> None:
    """A resource that is added later under the same id begins without one."""
    c = cluster("a", resources=["r"])
    c.save("r", b"42")
    c.do(RemoveResources(("r",)))
    c.apply(add("r"))
    c.settle()

    assert c.saved("r") is None


def test_a_new_definition_keeps_the_checkpoint() -> None:
    """It is the same resource. A kind can record the definition in the checkpoint if it needs to."""
    c = cluster("a", resources=["r"])
    c.save("r", b"42")
    c.apply(add("r", url="other"))
    c.settle()

    assert c.saved("r") == b"42"


def test_oversized_checkpoint_rejects_the_whole_batch() -> None:
    """The proposer validates first; this check covers other senders."""
    c = cluster("a", resources=["r", "s"])
    saves = [Save(name, 0, c.token(name), bytes(size)) for name, size in (("r", 1), ("s", CHECKPOINT_BYTES_MAX + 1))]
    rejected = c.do(SaveCheckpoints("a", c.incarnation("a"), tuple(saves)))

    assert isinstance(rejected, Rejected)
    assert rejected.reason is Reason.INVALID
    assert c.saved("r") is None
