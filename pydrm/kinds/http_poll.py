"""`HttpPoll`: a url that one node requests at an interval."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, Unpack

from pydrm.kinds.described import CommonFields, DescribedResource, Payload


class HttpPoll(DescribedResource):
    """
    A url that one node requests at an interval.

    Args:
        url: `http://` or `https://`; a template. No user or password in it.
        interval: Seconds from poll to poll, from 0.01 to 30 days.
        method: "GET", "HEAD" or "POST". Default: "GET".
        headers: Further headers; values are templates.
        body: For POST: a text, or JSON values, with templates.
        on_change: The name of the callback for changed content.
        on_response: The name of the callback for every usable response, also of status 304. Then `data` is None.
        next_request: The name of the callback that chooses the next request: see "Pages and cursors".
        decode: "bytes", "text" or "json": the form of `data`. Default: "bytes".
        jitter: Seconds, at most `interval`. A random time up to this is added to each due time. Default: 0.
        timeout: Seconds for a whole request. Default: 30.
        max_bytes: Length of a body, unpacked. A longer one is cut off. Default: 10 MiB.
        max_wait: Seconds: the most that `Retry-After`, `max-age` and `Expires` can ask for. Default: a day for
            `Retry-After`, and an hour for the others.
        max_fresh: The same for `max-age` and `Expires` alone; 0: they are ignored. Default: `max_wait`, or an hour.
        max_pages: Requests that follow one another in one poll. Default: 100.
        tls_ca: A PEM file of the CAs to trust instead of the system's; an absolute path on the holder.
        proxy: The url of a proxy, a template; or "env" for the one that the environment names. Default: none.
    """

    __slots__ = ()

    KIND = "http_poll"

    def __init__(
        self,
        id: str,
        *,
        url: str,
        interval: float,
        method: Literal["GET", "HEAD", "POST"] | None = None,
        headers: Mapping[str, str] | None = None,
        body: Payload | None = None,
        on_change: str | None = None,
        on_response: str | None = None,
        next_request: str | None = None,
        decode: Literal["bytes", "text", "json"] | None = None,
        jitter: float | None = None,
        timeout: float | None = None,
        max_bytes: int | None = None,
        max_wait: float | None = None,
        max_fresh: float | None = None,
        max_pages: int | None = None,
        tls_ca: str | None = None,
        proxy: str | None = None,
        **common: Unpack[CommonFields],
    ) -> None:
        self._describe(locals())
