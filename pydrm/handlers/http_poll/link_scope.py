"""
`LinkScope`: the parts of a poll's URL that choose its feed, and that a saved link would override. Pure.

A link may name its account in an opaque token. So it is judged by the URL that it came from, with the resource's fields
inserted, which makes a changed value the same as a literal edit. Secrets, the node and the fencing token are not
inserted, because they differ between holders. A change of the URL outdates the link, except for these parts:

    the server          A link is always sent to the current one.
    the path            If the link has no path of its own, and so gets the current one.
    a page size         The link keeps its own, because a page number depends on it.
    a start, as `since` It only applies until there is a cursor, and many programs compute it from the date.
    a credential        If the link gets the current value (see `link_keys`), or the value looks like a credential. The
                        name alone isn't enough, because "login=ann" and "project_key=WEB" choose a feed.
"""

import json
import re
from collections.abc import Collection, Sequence
from urllib.parse import parse_qsl

import attrs

from pydrm.core.state.records.resource import Resource
from pydrm.handlers.fields.template import FIELD_PREFIX, quoted, template_parts
from pydrm.handlers.http.conditional import url_digest
from pydrm.text.credentials import has_credential, keywords_in

PAGE_SIZE = re.compile(r"(?i)\$?(limit|count|top|size|per_?page|page_?(size|limit)|max_?results)|page\[(size|limit)]")
_START = re.compile(r"(?i)since|after|cursor|(page|sync)_?token|(start|from)_?(time|date)")
# These names only count with a date, because "from" may also be a sender.
_LOWER_BOUND = re.compile(r"(?i)start|from|begin|min|gt")
_DATE = re.compile(r"\d{4}-\d\d-\d\d")
# A secret at the start of a URL may include a path and a query, so it doesn't count as a server.
_ADDRESS = re.compile(r"(?s)(?:(?P<secret>\{[^}]*\})|[^/?]*//[^/?]*)?(?P<path>[^?]*)\??(?P<query>.*)")


@attrs.frozen
class LinkScope:
    """
    Attributes:
        digests: Those of the path, of the parameters that choose the feed, and of the values of `doubtful_keys`.
        doubtful_keys: The parameters that are named like credentials, but whose values don't look like one.
    """

    digests: tuple[str, str, str]
    doubtful_keys: frozenset[str]

    @classmethod
    def of(cls, resource: Resource) -> LinkScope:
        """Return the scope of the poll *resource*, whose `url` must be valid."""
        address = _ADDRESS.fullmatch(_url_with_fields(resource))
        assert address is not None
        pairs = parse_qsl(address["query"], keep_blank_values=True)
        pairs = sorted(pair for pair in pairs if not _is_paging(*pair))
        chosen = [(name, "" if keywords_in(name) else value) for name, value in pairs]
        doubtful = [(name, value) for name, value in pairs if keywords_in(name) and not has_credential({"key": value})]
        return cls(
            (_digest(address["path"]), _digest([address["secret"], chosen]), _digest(doubtful)),
            frozenset(name for name, _ in doubtful),
        )

    def outdates(self, link: str, saved: Sequence[str], keys: Collection[str]) -> bool:
        """Return whether *link*, which was saved with the digests *saved* and repeats *keys*, may read another feed."""
        if len(saved) != len(self.digests):
            return False
        has_other_path, has_other_query, has_other_keys = (a != b for a, b in zip(saved, self.digests, strict=True))
        overrides_path = has_other_path and not link.startswith("?")
        overrides_keys = has_other_keys and not self.doubtful_keys.issubset(keys)
        return has_other_query or overrides_path or overrides_keys


def _url_with_fields(resource: Resource) -> str:
    parts = template_parts(str(resource.get("url")))
    return "".join(literal + ("" if name is None else _inserted(name, resource)) for literal, name in parts)


def _inserted(name: str, resource: Resource) -> str:
    field = name.removeprefix(FIELD_PREFIX)
    if field not in resource.fields:
        return f"{{{name}}}"
    text = str(resource.fields[field])
    return text if field == name else quoted(text)


def _is_paging(name: str, value: str) -> bool:
    is_start = _START.search(name) or (_LOWER_BOUND.search(name) and _DATE.match(value))
    return bool(is_start or PAGE_SIZE.fullmatch(name))


def _digest(value: object) -> str:
    return url_digest(json.dumps(value))
