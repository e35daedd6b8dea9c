"""Turns plain values into members of enums, as a Pydantic model has them, or into instances of other subclasses."""

import enum

from pydrm import Resource


def deeply(convert):
    def each(value):
        if isinstance(value, Resource):
            return Resource(**{name: each(one) for name, one in value.to_dict().items()})
        if isinstance(value, dict):
            return {each(key): each(one) for key, one in value.items()}
        if isinstance(value, list):
            return [each(one) for one in value]
        return convert(value) if type(value) in (str, int, float) else value

    return each


# Unlike with `StrEnum`, `str` and f-strings give "Choice.ONE" for these.
as_members = deeply(lambda value: enum.Enum("Choice", {"ONE": value}, type=type(value)).ONE)
as_subclasses = deeply(lambda value: type("Derived", (type(value),), {})(value))
