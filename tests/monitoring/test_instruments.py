"""The bound on the labels of a counter."""

from pydrm.monitoring.instruments import OTHERS, Tally


def test_new_label_replaces_an_unused_one_only_when_there_is_no_room():
    in_use = {f"host{number}" for number in range(100)}
    tally = Tally(in_use)
    for label in [*sorted(in_use), "late"]:
        tally.record(label)
    assert tally.by_label() == dict.fromkeys([*in_use, OTHERS], 1)

    in_use -= {"host7", "host8"}
    tally.record("new")

    assert tally.by_label() == dict.fromkeys([*in_use, "host8", OTHERS, "new"], 1)
