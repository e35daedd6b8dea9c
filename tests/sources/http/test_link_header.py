"""Which page a header Link names as the next one."""

from __future__ import annotations

import pytest

from pydrm.sources.http.link_header import next_link

PAGE = "https://api.example/list?page=1"


@pytest.mark.parametrize(
    "header",
    [
        '<?page=2>; rel="next"',
        "<?page=2>;rel=next",
        "<?page=2>;rel=next, x",
        '<?page=2>; rel="next last"',
        '<?page=2>; REL="Next"',
        '<?page=2>; rel="next"; title="a > b"',
        '<?page=2>; title="x; y, \\" <z>"; rel="next"',
        '<?page=2> ; rel = "next"',
        "<?page=2>; rel='last next'",
        "<?page=2>; rel=next; title=without, quotes",
        "<?page=2>; title*=UTF-8'de'n%c3%a4chste; rel=\"next\"; crossorigin",
        '<?page=2>; rel="next"; rel="prev"',
        '<?page=2>; rel="next"; anchor="#top"',
        '</style.css>; rel=preload; as=style, , <?page=2>;; rel="next",',
        '</other>; rel="next"; anchor="/other/1", <?page=2>; rel="next"',
    ],
)
def test_a_next_page_is_found_in_any_form(header: str) -> None:
    """RFC 8288, section 3; and what some servers send although it has no place there."""
    assert next_link(header, PAGE) == "?page=2"


@pytest.mark.parametrize(
    "header", ["", "</1>; rel=prev", '</1>; rel="prev"; title="; rel=next"', "</1>; rel=next-archive"]
)
def test_another_relation_is_no_next_page(header: str) -> None:
    assert next_link(header, PAGE) == ""


@pytest.mark.parametrize(
    "header", ["/2; rel=next", "</2; rel=next", '</2>; rel="next', "</2> rel=next", '</1>; rel="prev", x']
)
def test_a_malformed_header_may_have_named_one(header: str) -> None:
    with pytest.raises(ValueError, match="cannot be read from"):
        next_link(header, PAGE)
