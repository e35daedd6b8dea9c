"""Converting a fetched list to definitions, and comparing them with the cluster. Pure."""

import re
from typing import Any
from uuid import UUID

import pytest

from pydrm import InvalidResource, Resource
from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.resources import AddResources
from pydrm.core.state.records.definitions import Definition
from pydrm.engine import definition_of
from pydrm.sources.diff import Comparison, compare
from pydrm.sources.entries import SourceEntries
from pydrm.sources.formats.reader import list_at
from tests.core.build import Cluster, add, cluster, numbered, remove
from tests.sources.entries import options, read


def idle(id: str, **fields: Any) -> dict[str, Any]:
    return {"id": id, "kind": "idle", **fields}


# --- entries ---------------------------------------------------------------------------------------------------------


def test_an_entry_becomes_a_definition_of_its_source() -> None:
    [definition] = read(idle("r1", color="red", weight=3)).definitions.values()

    assert (definition.id, definition.weight, definition.source) == ("r1", 3, "feed")


def test_entry_fields_override_the_defaults() -> None:
    made = read({"id": "r1"}, {"id": "r2", "weight": 5}, defaults={"kind": "idle", "weight": 2})

    assert [definition.weight for definition in made.definitions.values()] == [2, 5]


@pytest.mark.parametrize("entry", [7, None, "r1", [], {}, {"id": None}, {"id": ""}, {"id": True}, {"id": 1.5}])
def test_an_entry_without_a_name_is_reported_and_makes_the_list_incomplete(entry: object) -> None:
    """The entry could be that of any resource that seems to be missing."""
    made = read(idle("r1"), entry)

    assert made.nameless
    assert made.rejected[0].startswith("entry 2 has no usable id")
    assert list(made.definitions) == ["r1"]


@pytest.mark.parametrize(("id", "name"), [(UUID(int=1), "UUID"), (b"r1", "bytes"), (False, "bool")])
def test_error_names_the_type_of_an_unusable_id(id: object, name: str) -> None:
    assert read({"id": id}).rejected == [f"entry 1 has no usable id: expected a string or an integer, not {name}"]


@pytest.mark.parametrize(
    ("entry", "why"),
    [
        ({"id": "r1"}, "resource 'r1', field 'kind': is missing"),
        ({"id": "r1", "kind": "nothing"}, "resource 'r1', field 'kind': no handler"),
        (idle("r1", weight=0), "resource 'r1', field 'weight': must be a whole number"),
        (idle("r1", nested={"deep": [float("nan")]}), "resource 'r1', field 'nested': must be a finite number"),
        (idle("r1", **{"": {1: 2}}), "resource 'r1', field '': has a key that is not a string: 1"),
        (idle("r1", big="x" * 70_000), "resource 'r1', field 'big': all fields together are"),
        ({"id": "r1", "kind": "source.http"}, "resource 'r1', field 'kind': must not be a source itself"),
        (idle("r1", a={"b": ["{file:/etc/shadow}"]}), "resource 'r1', field 'a': refers to a secret, which requires"),
    ],
)
def test_invalid_entry_is_reported_with_its_field_and_not_removed(entry: Any, why: str) -> None:
    made = read(entry, idle("r2"))

    assert made.rejected[0].startswith(why)
    assert (list(made.definitions), list(made.spared), made.nameless) == (["r2"], ["r1"], False)


def test_entry_that_crashes_validation_is_reported_and_not_removed() -> None:
    """A kind may be an app's own, and may forget that a field can be missing: that must not cost the whole list."""

    def careless(resource: Resource) -> Definition:
        if not str(resource["url"]).startswith("https://"):
            raise AssertionError("must be https")
        return definition_of(resource)

    made = SourceEntries("feed", options(), careless)
    for entry in (idle("r1"), idle("r2", url="http://x"), idle("r3", url="https://x")):
        made.add(entry)

    assert (list(made.definitions), list(made.spared), made.nameless) == (["r3"], ["r1", "r2"], False)
    assert made.rejected == [
        "resource 'r1' cannot be checked: KeyError: 'url'",
        "resource 'r2' cannot be checked: AssertionError: must be https",
    ]


def test_identical_entries_are_deduplicated() -> None:
    made = read(idle("r1"), idle("r1"))

    assert (list(made.definitions), made.rejected) == (["r1"], [])


def test_conflicting_entries_with_one_id_are_both_skipped() -> None:
    """Neither is more likely to be intended. A third entry does not change that."""
    made = read(idle("r1"), idle("r1", color="red"), idle("r1"), idle("r2"))

    assert list(made.definitions) == ["r2"]
    assert made.rejected == ["resource 'r1' is listed twice with different fields"]


def test_defaults_may_name_secrets_because_the_app_wrote_them() -> None:
    made = read({"id": "r1"}, defaults={"kind": "idle", "key": "{env:FEED_KEY}"})

    assert list(made.definitions) == ["r1"]


@pytest.mark.parametrize(
    ("content", "path", "problem"),
    [
        ({}, ("data",), "the content has no member 'data': {}"),
        ({"a": 7}, ("a", "b"), "member 'a' has no member 'b': 7"),
        ({"a": {}}, ("a",), "member 'a' is not a list: {}"),
        ("x" * 100, (), f"the content is not a list: '{'x' * 79}..."),
    ],
)
def test_missing_list_is_reported(content: Any, path: tuple[str, ...], problem: str) -> None:
    with pytest.raises(ValueError, match=f"^{re.escape(problem)}$"):
        list_at(content, path)


# --- options ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"overlap": True}, "overlap"),
        ({"poll": -1}, "poll"),
        ({"poll": True}, "poll"),
        ({"max_retry": "60"}, "max_retry"),
        ({"on_missing": "delete"}, "on_missing"),
        ({"max_shrink": 1.5}, "max_shrink"),
        ({"allow_empty": 1}, "allow_empty"),
        ({"defaults": []}, "defaults"),
        ({"defaults": {"id": "x"}}, "defaults"),
    ],
)
def test_invalid_option_is_named(fields: dict[str, Any], field: str) -> None:
    with pytest.raises(InvalidResource) as caught:
        options(**fields)
    assert (caught.value.resource, caught.value.field) == ("feed", field)


# --- comparison ------------------------------------------------------------------------------------------------------


def fed(*entries: dict[str, Any]) -> Cluster:
    machine = cluster("a", "b", checked=False)
    machine.do(AddResources((Definition("feed", "source.http", b""), Definition("other", "source.http", b""))))
    bring(machine, "feed", *entries)
    return machine


def bring(machine: Cluster, source: str, *entries: dict[str, Any]) -> None:
    definitions = tuple(read(*entries).definitions.values())
    machine.do(AddResources(definitions, source=HandleRef(source, 0, machine.token(source))))


def plan(machine: Cluster, *entries: object, **fields: Any) -> Comparison:
    return compare("feed", read(*entries, **fields), options(**fields), machine.state)


def names(plan: Comparison) -> tuple[list[str], list[str], list[str]]:
    return ([definition.id for definition in plan.put], [*plan.remove], [*plan.foreign])


def test_unchanged_list_changes_nothing() -> None:
    assert plan(fed(idle("r1"), idle("r2")), idle("r2"), idle("r1")) == Comparison([], [], [], 2)


def test_new_and_changed_entries_are_put_and_missing_ones_removed() -> None:
    machine = fed(idle("r1"), idle("r2"), idle("r3"))

    assert names(plan(machine, idle("r2", color="red"), idle("r1"), idle("r4"))) == (["r2", "r4"], ["r3"], [])


def test_resources_of_other_owners_are_not_touched() -> None:
    """The app's, and another source's."""
    machine = fed(idle("r1"))
    machine.do(add("mine"))
    bring(machine, "other", idle("theirs"))

    assert names(plan(machine, idle("r1"), idle("mine"), idle("theirs"))) == ([], [], ["mine", "theirs"])


def test_entry_being_removed_is_readded_unless_already_pending() -> None:
    machine = fed(idle("r1"), idle("r2"))
    machine.do(remove("r1", "r2"))
    bring(machine, "feed", idle("r2"))

    assert names(plan(machine, idle("r1"), idle("r2"))) == (["r1"], [], [])


def test_invalid_entry_does_not_count_as_missing() -> None:
    machine = fed(idle("r1"), idle("r2"))

    assert names(plan(machine, idle("r1"), idle("r2", weight=0))) == ([], [], [])
    assert names(plan(machine, idle("r1", weight=0), idle("r2", weight=0))) == ([], [], [])


def test_nothing_is_missing_from_a_list_with_nameless_entries() -> None:
    assert names(plan(fed(idle("r1"), idle("r2")), idle("r1"), {"name": "r2"})) == ([], [], [])


def test_empty_list_trips_the_deletion_guard_if_the_source_owns_resources() -> None:
    assert plan(fed(idle("r1"))).reason.startswith("the list is empty")
    assert names(plan(fed(idle("r1")), allow_empty=True)) == ([], ["r1"], [])
    assert names(plan(fed())) == ([], [], [])


@pytest.mark.parametrize(("left", "max_shrink"), [(5, 0.5), (1, 0.9), (10, 0.0), (9, 0.1)])
def test_removals_up_to_max_shrink_are_allowed(left: int, max_shrink: float) -> None:
    machine = fed(*map(idle, numbered(10)))

    assert len(plan(machine, *map(idle, numbered(left)), max_shrink=max_shrink).remove) == 10 - left


@pytest.mark.parametrize(("left", "max_shrink"), [(4, 0.5), (0, 0.9), (9, 0.0), (8, 0.1)])
def test_removals_above_max_shrink_trip_the_deletion_guard(left: int, max_shrink: float) -> None:
    machine = fed(*map(idle, numbered(10)))

    compared = plan(machine, *map(idle, numbered(left)), max_shrink=max_shrink)

    assert (compared.remove, compared.withheld) == ([], 10 - left)


def test_list_of_different_ids_trips_the_deletion_guard() -> None:
    """The number of resources that would be closed counts, not the length of the list."""
    compared = plan(fed(*map(idle, numbered(10))), *map(idle, numbered(10, "other")))

    assert "would remove 10 of 10 resources; max_shrink allows 50%" in compared.reason
    assert compared.put == [], "before protocol 3, the next holder may not know what was added meanwhile"


def test_deletion_guard_is_off_when_missing_entries_are_kept() -> None:
    assert names(plan(fed(idle("r1")), on_missing="keep")) == ([], [], [])
