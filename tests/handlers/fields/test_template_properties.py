"""Properties of templates: values are inserted once and intact, and a bad template raises TemplateError."""

import json
from urllib.parse import parse_qsl, unquote, urlsplit

from hypothesis import given, settings
from hypothesis import strategies as st

from pydrm import Resource
from pydrm.handlers.fields.template import TemplateError, TemplateValues, in_url, names_in, render, render_json

TEXT = st.text("a1 {}:!.%/?#&=+é\n", max_size=8)
NAMES = ["id", "sym", "field:sym", "env:KEY", "file:/run/key"]
PIECES = [
    "{",
    "}",
    "{{",
    "}}",
    "{id}",
    "{sym}",
    "{list}",
    "{number:",
    "{field:",
    "{env:",
    "sym",
    "sym}",
    "!r",
    ":>9",
    ".a",
    "[0]",
]


@given(st.lists(st.tuples(TEXT, st.sampled_from(NAMES)), max_size=4), st.fixed_dictionaries(dict.fromkeys(NAMES, TEXT)))
@settings(max_examples=30)
def test_literals_and_values_are_joined_without_being_parsed_again(
    parts: list[tuple[str, str]], values: dict[str, str]
):
    template = "".join(text.replace("{", "{{").replace("}", "}}") + f"{{{name}}}" for text, name in parts)

    assert render(template, values) == "".join(text + values[name] for text, name in parts)
    assert names_in(template) == [name for _, name in parts]


@given(TEXT, TEXT)
@settings(max_examples=30)
def test_encoded_values_cannot_change_the_structure_of_a_url(id: str, sym: str):
    url = urlsplit(render("https://a.example/{id}/x?sym={field:sym}&n=1", {"id": id, "field:sym": sym}, in_url))

    assert [unquote(segment) for segment in url.path.split("/")] == ["", id, "x"]
    assert parse_qsl(url.query, keep_blank_values=True) == [("sym", sym), ("n", "1")]


@given(st.integers(-(2**63), 2**63 - 1) | st.floats(allow_nan=False, allow_infinity=False))
@settings(max_examples=30)
def test_number_keeps_its_value_and_type(number: float):
    assert repr(json.loads(render_json({"n": ["{number:n}"]}, {"n": str(number)}))) == repr({"n": [number]})


@given(st.lists(st.sampled_from(PIECES), max_size=4).map("".join), TEXT | st.sampled_from(["1e999", "01", "-2.5", 7]))
@settings(max_examples=30)
def test_any_template_gives_json_or_template_error(template: str, sym: str | int):
    values = TemplateValues(Resource("feed", kind="idle", sym=sym, list=[1]), node="a", token=1)

    try:
        rendered = render_json([template], values)
    except TemplateError:
        assert "{" in template or "}" in template
    else:
        assert json.dumps(json.loads(rendered), allow_nan=False).startswith("[")
        assert all(name.removeprefix("number:") in values for name in names_in(template))
