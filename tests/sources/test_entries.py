"""Converting a fetched list to definitions, and comparing them with the cluster. Pure."""

from __future__ import annotations

import re
from typing import Any

import pytest

from pydrm import InvalidResource, Resource
from pydrm.core.commands.handles import HandleRef
from pydrm.core.commands.resources import AddResources
from pydrm.core.state.records.definitions import Definition
from pydrm.engine import definition_of
from pydrm.handlers.fields.reader import FieldReader
from pydrm.sources.diff import Comparison, compare
from pydrm.sources.entries import SourceEntries
from pydrm.sources.formats.reader import list_at
from pydrm.sources.options import SourceOptions
from tests.core.build import Cluster, add, cluster, numbered, remove


def options(**fields: Any) -> SourceOptions:
    resource = Resource("feed", kind="source.http", **fields)
    return SourceOptions.read(FieldReader(resource), poll_s=60.0)


def define(resource: Resource) -> Definition:
    if resource.kind != "idle":
        raise InvalidResource("no handler", resource=resource.id, field="kind")
    return definition_of(resource)


def read(*entries: object, **fields: Any) -> SourceEntries:
    made = SourceEntries("feed", options(**fields), define)
    for entry in entries:
        made.add(entry)
    return made


def idle(id: str, **fields: Any) -> dict[str, Any]:
    return {"id": id, "kind": "idle", **fields}


# --- entries ---------------------------------------------------------------------------------------------------------


def test_an_entry_becomes_a_definition_of_its_source() -> None:
    [definition] = read(idle("r1", color="red", weight=3)).definitions.values()

    assert (definition.id, definition.weight, definition.source) == ("r1", 3, "feed")


def test_an_entrys_own_fields_go_before_the_defaults() -> None:
    made = read({"id": "r1"}, {"id": "r2", "weight": 5}, defaults={"kind": "idle", "weight": 2})

    assert [definition.weight for definition in made.definitions.values()] == [2, 5]


@pytest.mark.parametrize("entry", [7, None, "r1", [], {}, {"id": None}, {"id": ""}, {"id": True}, {"id": 1.5}])
def test_an_entry_without_a_name_is_reported_and_makes_the_list_incomplete(entry: object) -> None:
    """The entry could be that of any resource that seems to be missing."""
    made = read(idle("r1"), entry)

    assert made.nameless
    assert made.rejected[0].startswith("entry 2 has no usable id")
    assert list(made.definitions) == ["r1"]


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
def test_an_entry_that_cannot_be_used_is_named_with_its_field_and_spared(entry: Any, why: str) -> None:
    made = read(entry, idle("r2"))

    assert made.rejected[0].startswith(why)
    assert (list(made.definitions), list(made.spared), made.nameless) == (["r2"], ["r1"], False)


def test_an_entry_that_its_kind_stumbles_over_is_named_and_spared() -> None:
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


def test_the_same_entry_twice_is_one() -> None:
    made = read(idle("r1"), idle("r1"))

    assert (list(made.definitions), made.rejected) == (["r1"], [])


def test_two_entries_of_one_name_that_differ_are_both_left_out() -> None:
    """Neither is more likely to be meant; also if there is a third."""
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
def test_where_there_is_no_list_it_is_said(content: Any, path: tuple[str, ...], problem: str) -> None:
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
def test_an_option_that_cannot_be_used_is_named(fields: dict[str, Any], field: str) -> None:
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


def test_a_list_that_is_as_the_cluster_has_it_changes_nothing() -> None:
    assert plan(fed(idle("r1"), idle("r2")), idle("r2"), idle("r1")) == Comparison([], [], [], 2)


def test_what_is_new_or_differs_is_put_and_what_is_missing_removed() -> None:
    machine = fed(idle("r1"), idle("r2"), idle("r3"))

    assert names(plan(machine, idle("r2", color="red"), idle("r1"), idle("r4"))) == (["r2", "r4"], ["r3"], [])


def test_resources_of_other_owners_are_not_touched() -> None:
    """The app's, and another source's."""
    machine = fed(idle("r1"))
    machine.do(add("mine"))
    bring(machine, "other", idle("theirs"))

    assert names(plan(machine, idle("r1"), idle("mine"), idle("theirs"))) == ([], [], ["mine", "theirs"])


def test_what_is_being_removed_comes_again_and_what_will_come_back_as_it_should_is_left_alone() -> None:
    machine = fed(idle("r1"), idle("r2"))
    machine.do(remove("r1", "r2"))
    bring(machine, "feed", idle("r2"))

    assert names(plan(machine, idle("r1"), idle("r2"))) == (["r1"], [], [])


def test_what_cannot_be_used_is_not_missing() -> None:
    machine = fed(idle("r1"), idle("r2"))

    assert names(plan(machine, idle("r1"), idle("r2", weight=0))) == ([], [], [])
    assert names(plan(machine, idle("r1", weight=0), idle("r2", weight=0))) == ([], [], [])


def test_nothing_is_missing_from_a_list_with_nameless_entries() -> None:
    assert names(plan(fed(idle("r1"), idle("r2")), idle("r1"), {"name": "r2"})) == ([], [], [])


def test_an_empty_list_is_doubtful_if_anything_came_from_it() -> None:
    assert plan(fed(idle("r1"))).reason.startswith("the list is empty")
    assert names(plan(fed(idle("r1")), allow_empty=True)) == ([], ["r1"], [])
    assert names(plan(fed())) == ([], [], [])


@pytest.mark.parametrize(("left", "max_shrink"), [(5, 0.5), (1, 0.9), (10, 0.0), (9, 0.1)])
def test_as_much_may_go_as_max_shrink_allows(left: int, max_shrink: float) -> None:
    machine = fed(*map(idle, numbered(10)))

    assert len(plan(machine, *map(idle, numbered(left)), max_shrink=max_shrink).remove) == 10 - left


@pytest.mark.parametrize(("left", "max_shrink"), [(4, 0.5), (0, 0.9), (9, 0.0), (8, 0.1)])
def test_if_more_would_go_the_list_is_doubtful(left: int, max_shrink: float) -> None:
    machine = fed(*map(idle, numbered(10)))

    compared = plan(machine, *map(idle, numbered(left)), max_shrink=max_shrink)

    assert (compared.remove, compared.withheld) == ([], 10 - left)


def test_a_list_of_other_names_is_as_doubtful_as_a_short_one() -> None:
    """The number of resources that would be closed counts, not the length of the list."""
    compared = plan(fed(*map(idle, numbered(10))), *map(idle, numbered(10, "other")))

    assert "would remove 10 of 10 resources; max_shrink allows 50%" in compared.reason
    assert compared.put == [], "before protocol 3, the next holder may not know what was added meanwhile"


def test_where_what_is_missing_is_kept_no_list_is_doubtful() -> None:
    assert names(plan(fed(idle("r1")), on_missing="keep")) == ([], [], [])
