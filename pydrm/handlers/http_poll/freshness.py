"""
`fresh_s`: reads from the headers of a response how long it stays fresh (RFC 9111). Pure.

A malformed header is ignored: a mistake of the third party must neither stop a poller nor speed it up.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from math import inf

from pydrm.handlers.http.conditional import http_date_s
from pydrm.handlers.http.response import all_lines
from pydrm.handlers.http.retry_after import retry_after_s

# Servers should not send the quoted form, but clients should accept it (RFC 9111, section 5.2).
_MAX_AGE = re.compile(r'(?:^|[,\s])max-age\s*=\s*"?(\d{1,18})"?(?=$|[,\s])', re.IGNORECASE)
_NOT_STORED = re.compile(r"(?:^|[,\s])no-(?:cache|store)(?=$|[,\s])", re.IGNORECASE)
_SECONDS = re.compile(r"\d{1,18}")


def fresh_s(headers: Mapping[str, str]) -> float:
    """
    Return for how many seconds from now the response stays fresh; 0 if the headers do not tell.

    That is the shortest max-age of Cache-Control, or else Expires less Date, and from both Age is subtracted (RFC 9111,
    sections 4.2.1 and 5.1). `s-maxage` is ignored because it is for shared caches. X-Poll-Interval, as GitHub sends it,
    is how often one may ask, and Retry-After, as many send it with 202, is when to ask again. So they count if they are
    longer.
    """
    asked = headers.get("X-Poll-Interval", "").strip()
    # A date counts only beside the server's own.
    again_s = retry_after_s(headers.get("Retry-After", ""), date=headers.get("Date", ""), wall=inf)
    return max(_cached_s(headers), float(asked) if _SECONDS.fullmatch(asked) else 0.0, again_s or 0.0)


def _cached_s(headers: Mapping[str, str]) -> float:
    control = all_lines(headers, "Cache-Control")
    if _NOT_STORED.search(control):
        return 0.0
    ages = _MAX_AGE.findall(control)
    lasts_s = min(map(float, ages)) if ages else _expires_s(headers)
    age = headers.get("Age", "").strip()
    return max(lasts_s - (float(age) if _SECONDS.fullmatch(age) else 0.0), 0.0)


def _expires_s(headers: Mapping[str, str]) -> float:
    """Return the seconds from Date to Expires, both by the server's clock; 0 if one is missing or malformed."""
    if "Expires" not in headers:
        return 0.0
    until_s, sent_at_s = http_date_s(headers["Expires"]), http_date_s(headers.get("Date", ""))
    return until_s - sent_at_s if until_s is not None and sent_at_s is not None else 0.0
