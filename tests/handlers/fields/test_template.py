"""Templates in definitions."""

import pytest

from pydrm.core.state.records.resource import Resource
from pydrm.handlers.fields.template import TemplateError, TemplateValues, in_url, render, render_json

RESOURCE = Resource("btc", kind="websocket", weight=2, symbol="BTC-USD", depth=10, ratio=0.5, live=True, tags=["x"])
VALUES = TemplateValues(RESOURCE, node="a", token=7)


@pytest.mark.parametrize(
    ("template", "text"),
    [
        ("{id}", "btc"),
        ("{node}/{token}", "a/7"),
        ("{kind} {weight}", "websocket 2"),
        ("{symbol}@{depth}", "BTC-USD@10"),
        ("{ratio} {live}", "0.5 true"),
        ("{{id}}", "{id}"),
        ('{{"op": "{symbol}"}}', '{"op": "BTC-USD"}'),
        ("plain", "plain"),
        ("", ""),
    ],
)
def test_placeholder_is_replaced_by_its_value(template: str, text: str) -> None:
    assert render(template, VALUES) == text


@pytest.mark.parametrize(
    ("template", "complaint"),
    [
        ("{symbl}", r"\{symbl\} is not defined .*symbol"),
        ("{tags}", "not defined"),
        ("{id", "brace"),
        ("id}", "brace"),
        ("{}", "not defined"),
        ("{id.__class__}", "not defined"),
        ("{id[0]}", "not defined"),
        ("{id!r}", "plain name"),
        ("{id:>9}", "plain name"),
        ('{"op": 1}', "brace"),
    ],
)
def test_invalid_template_is_rejected_with_the_reason(template: str, complaint: str) -> None:
    """A definition is data that may come from anywhere, and format strings can reach into objects."""
    with pytest.raises(TemplateError, match=complaint):
        render(template, VALUES)


def test_values_are_not_templates_themselves() -> None:
    resource = Resource("r1", kind="websocket", text="{token}")

    assert render("{text}", TemplateValues(resource, node="a", token=7)) == "{token}"


def test_field_named_token_makes_the_placeholder_ambiguous() -> None:
    """Else a definition with an API token of its own would send the fencing token in its place, or the reverse."""
    resource = Resource("r1", kind="websocket", token="secret")

    with pytest.raises(TemplateError, match="token"):
        render("{token}", TemplateValues(resource, node="a", token=7))


def test_only_strings_in_json_are_templates() -> None:
    template = {"op": "subscribe", "{id}": ["{symbol}", 1, None, {"deep": "{token}"}]}

    assert render_json(template, VALUES) == '{"op":"subscribe","{id}":["BTC-USD",1,null,{"deep":"7"}]}'


@pytest.mark.parametrize(("value", "encoded"), [("R&D", "R%26D"), ("a+b", "a%2Bb"), ("%41", "%2541"), (5, "5")])
def test_a_field_can_be_encoded_in_a_url(value: str | int, encoded: str) -> None:
    """A bare field is inserted verbatim, because it may be part of the URL."""
    values = TemplateValues(Resource("r1", kind="k", sym=value, node="x"), node="a", token=1)

    assert render("?s={field:sym}&t={sym}&n={field:node}", values, in_url) == f"?s={encoded}&t={value}&n=x"
    with pytest.raises(TemplateError, match="field:nope"):
        render("{field:nope}", values, in_url)


@pytest.mark.parametrize(
    ("template", "secret", "url"),
    [
        ("http://x/?{env:S}", "sv=2024&sig=a%2Bb%3D", "http://x/?sv=2024&sig=a%2Bb%3D"),
        ("http://x/?{env:S}", "YSti/w==", "http://x/?YSti%2Fw%3D%3D"),
        ("http://x/?{env:S}", "a=1#b", "http://x/?a%3D1%23b"),
        ("http://x/?k={env:S}", "a=1&b=2", "http://x/?k=a%3D1%26b%3D2"),
        ("http://x/?k={env:S}", "a%2Bb%zz+%", "http://x/?k=a%2Bb%25zz%2B%25"),
        ("http://x/?a=1&k={env:S}&b=2", "%41é", "http://x/?a=1&k=%41%C3%A9&b=2"),
        ("http://x/{env:S}", "a=1", "http://x/a%3D1"),
        ("{env:S}", "http://x/?sig=a%2Bb&n=1", "http://x/?sig=a%2Bb&n=1"),
        ("{env:S}/b", "http://x/a", "http://x/a/b"),
        ("http://x/{env:S}", "http://y/", "http://x/http%3A%2F%2Fy%2F"),
    ],
)
def test_a_secret_in_a_url_is_encoded_unless_it_is_a_part_of_it(template: str, secret: str, url: str) -> None:
    assert render(template, {"env:S": secret}, in_url) == url


@pytest.mark.parametrize("template", ["{env!\0:KEY}", "a{{{file!\0:/key}"])
def test_reference_that_the_secret_policy_would_miss_is_rejected(template: str) -> None:
    with pytest.raises(TemplateError):
        render(template, {"env:KEY": "secret", "file:/key": "secret"})


def test_value_is_never_expanded() -> None:
    assert render("{link}", {"link": "{env:KEY}{{", "env:KEY": "secret"}, in_url) == "{env:KEY}{{"
