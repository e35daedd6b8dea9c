"""References in the url, headers and body of a source, which are read on the holder for each fetch."""

from pathlib import Path

import pytest

from pydrm.handlers.fields.secrets import SecretMissing
from pydrm.sources.http.secret import names_secret, revealed

pytestmark = pytest.mark.usefixtures("readable_secrets")


def test_secrets_are_read_from_the_environment_and_from_files(tmp_path: Path) -> None:
    """The line break with which an editor ends a file is no part of it."""
    (tmp_path / "key").write_text("from a file\n")
    template = {"a": ["{env:KEY}-{env:KEY}", f"Bearer {{file:{tmp_path}/key}}"], "b": 7}

    assert revealed(template, {}, {"KEY": "k"}) == {"a": ["k-k", "Bearer from a file"], "b": 7}


def test_assignment_placeholders_are_filled_and_other_braces_are_literal() -> None:
    """A JSON body has many braces."""
    assert revealed("{node} {token} {other} {} {{id}}", {"node": "a", "token": "7", "id": "x"}) == "a 7 {other} {} {x}"
    assert revealed('{"node": "{node}"}', {}) == '{"node": "{node}"}'


@pytest.mark.parametrize(
    ("url", "filled_in"),
    [
        ("https://x.example/?key={env:KEY}&a=1", "https://x.example/?key=a%2Bb%2Fc%26d%3D%41%23%25&a=1"),
        ("https://x.example/{env:KEY}", "https://x.example/a+b/c&d=%41#%"),
        ("{env:KEY}", "a+b/c&d=%41#%"),
    ],
)
def test_a_secret_that_is_the_value_of_a_parameter_is_encoded(url: str, filled_in: str) -> None:
    """Anywhere else it may be a part of the url, or all of it."""
    assert revealed(url, {}, {"KEY": "a+b/c&d=%41#%"}, in_url=True) == filled_in


@pytest.mark.parametrize(
    ("template", "problem"),
    [
        ("{env:NO}", r"\{env:NO\} is not set, or is empty"),
        ("{file:/no/such}", r"\{file:/no/such\} cannot be read: No such file or directory"),
    ],
)
def test_missing_secret_is_named(template: str, problem: str) -> None:
    with pytest.raises(SecretMissing, match=problem):
        revealed(template, {}, {})


def test_anything_starting_like_a_reference_counts_as_one() -> None:
    """Where entries must not have references, a false positive is the safer error."""
    assert names_secret({"a": [{"b": "x{env:"}]})
    assert not names_secret({"a": ["env:X", "{id}", 7, None]})


def test_path_with_a_null_character_is_a_missing_secret() -> None:
    with pytest.raises(SecretMissing, match=r"cannot be checked: .*null"):
        revealed("{file:/run/key\0}", {})
