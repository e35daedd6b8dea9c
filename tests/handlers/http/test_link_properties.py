"""Properties of `next_link`, the parser of the Link header (RFC 8288)."""

from hypothesis import given, settings
from hypothesis import strategies as st

from pydrm.handlers.http.links import next_link

PAGE = "https://api.example.com/items?page=1"

SPACE = st.sampled_from(["", " ", " \t"])
TARGETS = st.text("ab/?=&,;'\"%", min_size=1, max_size=8)
# Each with whether it makes its link the next page. The first `rel` counts, and an anchor may name another page.
RELATIONS = {
    "rel=next": True,
    'REL = "Next"': True,
    'rel="last next"': True,
    "rel='next'": True,
    "rel=next; rel=prev": True,
    'rel=next; anchor="#top"': True,
    "rel=prev; rel=next": False,
    'rel="next-archive"': False,
    'rel=next; anchor="/other"': False,
    "rev=next": False,
}
# Parameters whose values look like the syntax around them.
NOISE = st.sampled_from(["", "; crossorigin", '; title="a, <b>; rel=next"', r'; title="\"; rel=next\\"', "; type=a/b"])
LINKS = st.lists(st.tuples(TARGETS, NOISE, SPACE, st.sampled_from(list(RELATIONS)), NOISE), max_size=4)
PIECES = ["<", ">", "<a>", ",", ";", " ", "=", '"', "'", "\\", "rel", "next", "; rel=next", "; anchor=", "//[", "é"]


def header_of(links: list[tuple[str, ...]]) -> str:
    return ",".join(f"{space}<{url}>{before}{space};{space}{rel}{after}" for url, before, space, rel, after in links)


@given(LINKS)
@settings(max_examples=30)
def test_first_next_link_is_found(links: list[tuple[str, ...]]):
    assert next_link(header_of(links), PAGE) == next((url for url, _, _, rel, _ in links if RELATIONS[rel]), "")


@given(LINKS, st.integers(0, 100), st.lists(st.sampled_from(PIECES), max_size=6).map("".join))
@settings(max_examples=30)
def test_damaged_header_gives_one_of_its_targets_or_value_error(links: list[tuple[str, ...]], at: int, damage: str):
    whole = header_of(links)
    at %= len(whole) + 1
    header = whole[:at] + damage + whole[at:]

    try:
        url = next_link(header, PAGE)
    except ValueError:
        assert damage
    else:
        assert not url or any(part.rstrip().endswith(url) for part in header.split(">")[:-1])
