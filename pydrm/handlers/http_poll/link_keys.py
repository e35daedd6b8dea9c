"""
API keys and accounts that a server repeats in its links. Pure.

A link replaces the query of the poll's URL. So after a rotation, a saved link would keep sending the former key, even
to a new host. A parameter counts as a *repeated key* if it has the name of a credential, and had the same value in the
poll's URL when the link was saved. The name alone isn't enough, because "page_token" is a cursor. Nor is the value,
because the link of a quiet feed may still have the initial `since`.

A *repeated account* is found in the same way. It is never replaced, because the link's cursor belongs to that account.
"""

import re
from collections.abc import Callable, Collection, Iterable
from urllib.parse import parse_qs, unquote_plus, urlsplit, urlunsplit

from pydrm.text.credentials import keywords_in

# An unknown name may be that of a signature or a date, whose change must not cost the position.
_ACCOUNT = re.compile(
    r"(?i)(account|customer|tenant|user|owner|org|organi[sz]ation|workspace|team|project|shop|store|merchant)"
    r"[-_]?(id|name)?"
)


def repeated_keys(base: str, links: Iterable[str]) -> tuple[str, ...]:
    """Return the names of the keys in the URL *base* that *links* repeat. None of them may have another value."""
    return _repeated(base, links, keywords_in)


def repeated_accounts(base: str, links: Iterable[str]) -> tuple[str, ...]:
    """Return the names of the account parameters in the URL *base*, such as "tenant_id", that *links* repeat."""
    return _repeated(base, links, _ACCOUNT.fullmatch)


def with_keys_of(base: str, link: str, names: Collection[str]) -> str:
    """Return *link* with the values that the keys *names* have in the URL *base*. The rest is kept verbatim."""
    parts = urlsplit(link)
    pairs = parts.query.split("&")
    for current in urlsplit(base).query.split("&"):
        name, value = _decoded(current)
        if name in names:
            pairs = [current if _is_outdated(pair, name, value) else pair for pair in pairs]
    query = "&".join(pairs)
    return link if query == parts.query else urlunsplit(parts._replace(query=query))


def _repeated(base: str, links: Iterable[str], is_wanted: Callable[[str], object]) -> tuple[str, ...]:
    linked = parse_qs("&".join(urlsplit(link).query for link in links))
    if not linked:
        return ()
    given = parse_qs(urlsplit(base).query)
    wanted = {name: values for name, values in given.items() if is_wanted(name) and len(values) == 1}
    return tuple(name for name, values in wanted.items() if {*linked.get(name, ())} == {*values})


def _is_outdated(pair: str, name: str, value: str) -> bool:
    its_name, its_value = _decoded(pair)
    return its_name == name and its_value != value


def _decoded(pair: str) -> tuple[str, str]:
    name, _, value = pair.partition("=")
    return unquote_plus(name), unquote_plus(value)
