"""`DescribedResource`: a resource whose class describes the fields of its kind."""

from __future__ import annotations

import inspect
from collections.abc import Mapping, Sequence
from typing import Any, ClassVar, Literal, TypedDict

from pydrm.core.state.records.resource import Json, Resource
from pydrm.errors import InvalidResource

SecondsOrOff = float | Literal["off"]
Texts = str | Sequence[str]
Payload = str | Mapping[str, Any] | Sequence[Any]


class CommonFields(TypedDict, total=False):
    """
    The fields that resources of every kind may have.

    Attributes:
        weight: How much the resource counts when the load is shared out. Default: 1.
        overlap: Whether a planned move opens it at the next holder before the last one closes it. Then it is held twice
            for that moment. Default: False.
        budget: The group whose limits hold for it. Default: the host of its url, for kinds that have one.
        priority: Of the resources that wait for a budget on one node, the one with the highest number goes first.
            Default: 0.
        give_up_after: How many failures in a row make another node try; 0: none. Default: the setting of the node.
        requires: Labels that a node must have to hold it, such as {"region": "eu"}. Default: none.
        apart: Resources with the same name here are held by different nodes, if that can be. Default: none.
        values: Further fields, for templates such as "{symbol}" and for callbacks.
    """

    weight: int
    overlap: bool
    budget: str
    priority: int
    give_up_after: int
    requires: Mapping[str, str]
    apart: str
    values: Mapping[str, Json]


class DescribedResource(Resource):
    """
    A resource of one kind. A field that is None is left out, and the kind's default counts.

    Attributes:
        KIND: The name of the kind.
        COMMON: The fields that it has in common with other kinds.
    """

    __slots__ = ()

    KIND: ClassVar[str]
    COMMON: ClassVar[type] = CommonFields

    def _describe(self, arguments: dict[str, Any]) -> None:
        """Take *arguments*, the local variables at the beginning of `__init__`."""
        common = arguments.pop("common")
        values = common.pop("values", None) or {}
        for name in common:
            if name not in self.COMMON.__annotations__:
                known = ", ".join(sorted((*arguments.keys() - {"self", "id"}, *self.COMMON.__annotations__)))
                raise InvalidResource(
                    f"is no field of {self.KIND}: a value for templates goes into values (known are {known})",
                    resource=str(arguments["id"]),
                    field=name,
                )
        del arguments["self"]
        id = arguments.pop("id")
        for name in values:
            if name in (*arguments, *self.COMMON.__annotations__, "id", "kind"):
                raise InvalidResource(
                    f"is a field of {self.KIND}: give it as an argument, not in values", resource=str(id), field=name
                )
        given = {name: value for name, value in {**arguments, **common}.items() if value is not None}
        Resource.__init__(self, id, kind=self.KIND, **values, **given)

    @classmethod
    def from_dict(cls, flat: object) -> Resource:
        return Resource.from_dict(flat)


def fields_of(described: type[DescribedResource]) -> frozenset[str]:
    """Return the names of the fields of a kind, without those that resources of every kind may have."""
    parameters = inspect.signature(described).parameters.values()
    own = [parameter.name for parameter in parameters if parameter.kind is parameter.KEYWORD_ONLY]
    return frozenset((*own, *described.COMMON.__annotations__)).difference(CommonFields.__annotations__)
