"""What `pydrm status` says when resources cannot be where they should be."""

from pydrm.manager.views.status import unmet_constraints
from tests.core.build import numbered
from tests.core.decide.capabilities import add, describe
from tests.core.timed_cluster import timed_cluster


def test_anti_affinity_violations_are_listed_with_their_node() -> None:
    built = timed_cluster(2)
    add(built, "r1", "r2", apart="btc")
    assert unmet_constraints(built.state) == ""

    built.expire("b")

    assert unmet_constraints(built.state) == "anti-affinity (`apart`) is not met: btc (2 on a)"


def test_a_node_that_cannot_have_its_share_is_named() -> None:
    built = timed_cluster(2)
    describe(built, "a")
    describe(built, "b", capacity=3000, callbacks=())

    add(built, *numbered(40), on_message="trades")

    assert unmet_constraints(built.state) == "b has a load of 0 but capacity for 30: other resources can't run there"


def test_first_three_anti_affinity_violations_are_named() -> None:
    built = timed_cluster(1)
    for apart, size in (("e", 2), ("d", 3), ("c", 2), ("b", 3), ("a", 2), ("alone", 1)):
        add(built, *numbered(size, apart), apart=apart)

    assert unmet_constraints(built.state).endswith("is not met: a (2 on a), b (3 on a), c (2 on a) and 2 more")
