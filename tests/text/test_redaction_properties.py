"""Properties of `redact`: no usual form of a secret survives, and other text does."""

import json
from collections.abc import Callable
from urllib.parse import quote, quote_plus

from hypothesis import given, settings
from hypothesis import strategies as st

from pydrm.text.redaction import redact

# No form of a secret has a character of the text around it, so each one that remains is a leak.
SECRETS = st.text("abXY09-_/+=%&\"'\\ é\n", min_size=1, max_size=40)
AROUND = st.text("<>|~ж", max_size=6)
FORMS = st.sampled_from(
    [
        str,
        quote,
        quote_plus,
        lambda text: quote(text).lower(),
        lambda text: json.dumps(text)[1:-1],
        lambda text: repr(text)[1:-1],
    ]
)


@given(SECRETS, FORMS, AROUND, AROUND)
@settings(max_examples=30)
def test_echoed_secret_is_replaced(secret: str, form: Callable[[str], str], before: str, after: str):
    assert redact(before + form(secret) + after, {secret: "*"}) == f"{before}*{after}"


@given(SECRETS.map(lambda text: text + "0123456789ab"), AROUND, st.data())
@settings(max_examples=30)
def test_part_of_twelve_characters_is_replaced_wherever_the_text_is_cut(secret: str, before: str, data: st.DataObject):
    start = data.draw(st.integers(0, len(secret) - 12))
    text = before + secret[start : data.draw(st.integers(start + 12, len(secret)))]
    most = data.draw(st.integers(len(before) + 1, len(text)))

    assert redact(text, {secret: "*"}, most=most) == before + "*" + "..." * (most < len(text))


@given(st.text("abXY09/?#@:%", min_size=4, max_size=20), AROUND)
@settings(max_examples=30)
def test_password_of_a_url_is_replaced_on_its_own(password: str, around: str):
    assert redact(around + password + around, {f"redis://user:{password}@host/0": "*"}) == f"{around}*{around}"


@given(
    st.lists(SECRETS | st.sampled_from(["", "\ud800", "a://", "a://:@[/?=&"]), max_size=3),
    AROUND,
    st.integers(0, 8),
    st.booleans(),
)
@settings(max_examples=30)
def test_text_without_a_secret_is_only_truncated(secrets: list[str], text: str, most: int, parts: bool):
    assert redact(text, dict.fromkeys(secrets, "*"), most=most, parts=parts) == text[:most] + "..." * (len(text) > most)
