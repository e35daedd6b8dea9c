"""`Webhook`: a url that one node calls for each event of its topics."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Literal, Unpack

from pydrm.kinds.described import CommonFields, DescribedResource, Texts


class Webhook(DescribedResource):
    """
    A url that one node calls for each event of its topics.

    Args:
        url: `http://` or `https://`. No user and no password in it.
        topics: A pattern, or a list of up to 32.
        secret: A key as `whsec_` and base64 (24 to 64 bytes), or a reference to one. This or `secrets` is needed.
        secrets: A list of up to 8 of them; each signs.
        delivery: "at_least_once" or "at_most_once". Default: "at_least_once".
        ordered: One event after the other, in the order of publishing. An event that waits for its next try delays
            those behind it. An event that is given up does not. Default: False.
        timeout: Seconds for one request, from connecting to the end of the response; up to 120. Default: 15.
        disable_after: Seconds of failing after which the webhook is paused; up to 30 days. Default: 5 days.
        allow: Networks that are not public and may be connected to, such as "10.1.0.0/16". Default: none.
        headers: Further headers. A value may be a reference to a secret.
        tls_ca: A PEM file of the CAs to trust instead of the system's; an absolute path on the holder.
        proxy: The url of a proxy, a template; or "env" for the one that the environment names. Default: none.
    """

    __slots__ = ()

    KIND = "webhook"

    def __init__(
        self,
        id: str,
        *,
        url: str,
        topics: Texts,
        secret: str | None = None,
        secrets: Sequence[str] | None = None,
        delivery: Literal["at_least_once", "at_most_once"] | None = None,
        ordered: bool | None = None,
        timeout: float | None = None,
        disable_after: float | None = None,
        allow: Sequence[str] | None = None,
        headers: Mapping[str, str] | None = None,
        tls_ca: str | None = None,
        proxy: str | None = None,
        **common: Unpack[CommonFields],
    ) -> None:
        self._describe(locals())
