"""
`validators`: reads the ETag and Last-Modified that make the next request conditional (RFC 9110, section 13).

Shared by polls and sources. Pure.
"""

from __future__ import annotations

import datetime
import email.utils
from collections.abc import Mapping

# A second change within the same second has the same Last-Modified, and on many servers the same ETag, because they
# derive it from that time (RFC 9110, section 8.8.2.2). Timestamps are truncated, so a difference of 1 s may be 0.1 s.
RECENT_CHANGE_S = 2.0

# Both must fit into a checkpoint.
VALIDATOR_BYTES_MAX = 512


def validators(headers: Mapping[str, str]) -> tuple[str, str] | None:
    """
    Return ETag and Last-Modified verbatim; each is "" if it is missing or cannot be stored.

    Return None if the content changed just before it was sent, in which case the next request must be unconditional.
    """
    etag, modified = headers.get("ETag", ""), headers.get("Last-Modified", "")
    changed_at_s, sent_at_s = http_date_s(modified), http_date_s(headers.get("Date", ""))
    if changed_at_s is not None and sent_at_s is not None and sent_at_s - changed_at_s < RECENT_CHANGE_S:
        return None
    return _kept(etag), _kept(modified)


def http_date_s(text: str) -> float | None:
    """Return an HTTP date in seconds since the epoch; None if it is malformed."""
    try:
        at = email.utils.parsedate_to_datetime(text)
        # A date without a zone is in UTC (RFC 9110, section 5.6.7).
        return at.replace(tzinfo=at.tzinfo or datetime.UTC).timestamp()
    except (ValueError, TypeError, OverflowError, IndexError):
        return None


def _kept(validator: str) -> str:
    return validator if validator.isprintable() and len(validator.encode()) <= VALIDATOR_BYTES_MAX else ""
