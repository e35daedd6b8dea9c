"""
`field_table` generates a kind's field table for the docs from its class.

    python -m tests.kinds.tables docs/*.md

regenerates each table between `<!-- fields of CLASS -->` and `<!-- end -->`.
"""

import inspect
import re
import sys
from pathlib import Path

from pydrm.kinds.described import CommonFields, DescribedResource
from pydrm.kinds.http_poll import HttpPoll
from pydrm.kinds.http_stream import HttpStream
from pydrm.kinds.redis import RedisPubsub, RedisStream
from pydrm.kinds.sources import FileSource, HttpSource, SourceFields
from pydrm.kinds.webhook import Webhook
from pydrm.kinds.websocket import Websocket

__all__ = ["KINDS", "field_table", "renewed"]

KINDS: tuple[type[DescribedResource], ...] = (
    Websocket,
    HttpPoll,
    HttpStream,
    RedisStream,
    RedisPubsub,
    Webhook,
    HttpSource,
    FileSource,
)

_TABLE = re.compile(r"(<!-- fields of (\w+) -->\n).*?(<!-- end -->)", re.DOTALL)
_FIELD = re.compile(r"^(\w+(?:, \w+)*): (.*)")
_DEFAULT = re.compile(r"(?:^| )Default: (.+)\.$")
# The two rows of the TLS fields would say the same.
_TLS_ROWS = re.compile(r"\| `tls_ca` .*\n\| (?=`tls_cert`)")
# Code, or a value that isn't marked as code yet.
_VALUE = re.compile(r'`[^`]*`|("[^"]*"|^(?:[0-9.]+|True|False)$)')
# Fields that several kinds share, by the section that describes them.
_SHARED = {
    "[TLS](secrets.md#tls-and-client-certificates)": ("tls_ca", "tls_cert", "tls_key"),
    "[Proxies](secrets.md#proxies)": ("proxy",),
    "[Redirects](secrets.md#redirects)": ("follow_redirects",),
    "[URLs from customers](secrets.md#urls-from-customers)": ("address_guard",),
}


def field_table(described: type) -> str:
    """Return a table with a row for each field that the docstring of *described* explains."""
    required: set[str] = set()
    otherwise = ""
    if issubclass(described, DescribedResource):
        otherwise = "none"
        parameters = inspect.signature(described).parameters.values()
        required = {parameter.name for parameter in parameters if parameter.default is parameter.empty}
    rows = ["| field | default | description |", "|---|---|---|"]
    for names, text in _explained(described):
        default = _DEFAULT.search(text)
        shown = default[1] if default else "required" if required.issuperset(names) else otherwise
        text = _DEFAULT.sub("", text).replace("|", "\\|")
        text = next((f"See {link}." for link, shared in _SHARED.items() if names[0] in shared), text)
        rows.append(f"| {', '.join(f'`{name}`' for name in names)} | {_as_code(shown)} | {_as_code(text)} |")
    return _TLS_ROWS.sub("| `tls_ca`, ", "\n".join(rows)) + "\n"


def renewed(page: str) -> str:
    """Return *page* with its field tables regenerated."""
    known = {kind.__name__: kind for kind in (*KINDS, CommonFields, SourceFields)}
    return _TABLE.sub(lambda found: found[1] + field_table(known[found[2]]) + found[3], page)


def _as_code(text: str) -> str:
    """Mark the values in *text* as code, because the site would give them curly quotes."""
    return _VALUE.sub(lambda found: f"`{found[1]}`" if found[1] else found[0], text)


def _explained(described: type) -> list[tuple[list[str], str]]:
    """Return the names and the text of each entry below "Args:" or "Attributes:" in the docstring of *described*."""
    _, _, entries = re.split(r"^(Args|Attributes):\n", inspect.getdoc(described) or "", maxsplit=1, flags=re.MULTILINE)
    found: list[tuple[list[str], str]] = []
    for line in entries.splitlines():
        begins = _FIELD.match(line[4:])
        if begins:
            found.append((begins[1].split(", "), begins[2]))
        else:
            names, text = found[-1]
            found[-1] = (names, f"{text} {line.strip()}")
    return found


def main(paths: list[str]) -> None:
    for path in map(Path, paths):
        page = path.read_text(encoding="utf-8")
        if renewed(page) != page:
            path.write_text(renewed(page), encoding="utf-8")
            sys.stdout.write(f"{path}\n")


if __name__ == "__main__":
    main(sys.argv[1:])
