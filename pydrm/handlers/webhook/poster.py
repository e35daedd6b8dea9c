"""
`Poster`: the interface that sends one POST request, over HTTP or in a simulation.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import attrs

from pydrm.agent.handles.hold import Hold
from pydrm.handlers.fields.route import DIRECT, Route
from pydrm.handlers.webhook.address_guard import Network


class OutcomeUnknown(Exception):
    """The request was sent, but there was no answer. The receiver may have got it or not."""


@attrs.frozen
class Post:
    """
    Attributes:
        allowed: Networks that may be connected to though they are not public.
        fresh: Whether to make a new connection. One that was used before may be lost without this node knowing.
        route: How the receiver is reached.
    """

    url: str
    headers: Mapping[str, str] = attrs.field(repr=False)
    body: bytes = attrs.field(repr=False)
    timeout_s: float
    allowed: tuple[Network, ...]
    fresh: bool
    route: Route = DIRECT


@attrs.frozen
class Reply:
    """
    Attributes:
        headers: By name, in any case.
    """

    status: int
    headers: Mapping[str, str] = attrs.field(factory=dict, repr=False)


class NotSent(Exception):
    """
    Nothing was sent.

    Attributes:
        by_proxy: The answer of a proxy that did not connect to the receiver; None if there is none.
    """

    by_proxy: Reply | None = None


class Poster(Protocol):
    async def post(self, hold: Hold, post: Post) -> Reply:
        """
        Send *post* and return the answer. Redirects are not followed.

        Raises:
            NotSent: Nothing was sent, for example because *hold* was over before.
            OutcomeUnknown: There was no answer.
        """

    async def close(self) -> None:
        """Close idle connections. No request may be running. The poster can be used again."""
