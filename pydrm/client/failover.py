"""
`Nodes`: the nodes that a client may ask.

    Rule 1.  The node that answered last is asked first, and then the others in their order.
    Rule 2.  If a node was not reached, or says that it has sent nothing, the next one is asked.
    Rule 3.  If a request may have taken effect, the next node is asked only if a second time does no harm.
    Rule 4.  Any other answer counts, refusals too.

Each request has a connection of its own, and no lock is needed. So a client works in any thread, and after a fork.
"""

from __future__ import annotations

import json
import time
from collections.abc import Sequence
from http import HTTPStatus
from typing import Any, NamedTuple

from pydrm.client.connection import Address, Credentials, HttpConnection, HttpRequest, Unanswered, failure_of
from pydrm.errors import ClusterRefused, ConfigurationError
from pydrm.text.timeouts import Timeout, seconds_of

# The default of `timeout` in the calls of a client; `help` shows it.
OF_CLIENT = "that of the client"

# A node without a majority answers a change only after its time limit, so the client waits a little longer.
GRACE_S = 2.0

# The longest and the shortest time that a node may be given for a request.
_TIMEOUT_MAX_S = 600.0
_TIMEOUT_MIN_S = 0.001


class NodeAnswer(NamedTuple):
    """
    Attributes:
        is_second: Whether a node was asked before, which may have done it already.
    """

    value: Any
    is_second: bool


class Nodes:
    """
    Args:
        timeout: The time limit of requests that have none of their own.
    """

    def __init__(self, addresses: Sequence[Address], credentials: Credentials, *, timeout: Timeout) -> None:
        self._addresses = addresses
        self._credentials = credentials
        self._timeout_s = seconds_of(timeout)
        self._preferred = 0

    def get(self, path: str) -> Any:
        """Return the answer of a node to a GET of *path*. Raises as `ask` does."""
        return self.ask(HttpRequest("GET", path), timeout_s=self._timeout_s).value

    def post(
        self, path: str, value: object, timeout: Timeout, *, may_repeat: bool = True, is_done_if: str = ""
    ) -> NodeAnswer:
        """
        Have a node change something.

        Args:
            may_repeat: Whether a second try does no harm if the first one took effect.
            is_done_if: The reason of a refusal which, after a second try, means that the first one took effect.

        Raises:
            ConfigurationError: *value* is not a JSON value.
            DrmError: As for `ask`.
        """
        try:
            body = json.dumps(value, allow_nan=False).encode()
        except (TypeError, ValueError, RecursionError) as error:
            raise ConfigurationError(f"cannot be sent as JSON: {error}") from error
        return self.ask(HttpRequest("POST", path, body, may_repeat, is_done_if), timeout_s=self.seconds_of(timeout))

    def seconds_of(self, timeout: Timeout) -> float:
        """Return *timeout* in seconds, or that of the client if it is `OF_CLIENT`."""
        return self._timeout_s if timeout == OF_CLIENT else seconds_of(timeout)

    def ask(self, request: HttpRequest, *, timeout_s: float) -> NodeAnswer:
        """
        Send *request* to one node after the other until one answers; return that answer.

        Raises:
            Unanswered: No node has answered. Its `unsent` tells whether *request* may have taken effect.
            DrmError: A node has refused the request; the error is that of `ResourceManager`.
        """
        left_s = min(max(timeout_s, _TIMEOUT_MIN_S), _TIMEOUT_MAX_S)
        deadline_s = time.monotonic() + left_s
        failures: list[Unanswered] = []
        count = len(self._addresses)
        first = self._preferred
        for turn in range(count):
            number = (first + turn) % count
            is_second = not all(failure.unsent for failure in failures)
            try:
                value = self._ask(self._addresses[number], request, left_s, is_last=turn == count - 1)
            except Unanswered as failure:
                failures.append(failure)
                if not (failure.unsent or request.may_repeat):
                    break
                left_s = max(deadline_s - time.monotonic(), _TIMEOUT_MIN_S)
            except ClusterRefused as refused:
                if is_second and refused.reason == request.is_done_if:
                    return NodeAnswer({}, is_second)
                raise
            else:
                self._preferred = number
                return NodeAnswer(value, is_second)
        raise _most_telling(failures)

    def _ask(self, address: Address, request: HttpRequest, left_s: float, *, is_last: bool) -> Any:
        # Half of the time, so that some is left for the next node.
        share_s = left_s if is_last else left_s / 2
        connection = HttpConnection(address, self._credentials, timeout_s=share_s)
        connection.open()
        timeout_s = share_s if request.may_repeat else left_s
        status, content = connection.exchange(request, timeout_s=timeout_s, grace_s=GRACE_S)
        if status != HTTPStatus.OK:
            raise failure_of(status, content, address.url)
        try:
            return json.loads(content)
        except ValueError as error:
            raise ConfigurationError(f"{address.url} is not the admin API of a node", field="admin") from error


def _most_telling(failures: Sequence[Unanswered]) -> Unanswered:
    """Return one error for all *failures*: that of a node that was reached, if any was."""
    if len(failures) == 1:
        return failures[0]
    reached = [failure for failure in failures if failure.reason != "unreachable"]
    text = "; ".join(map(str, failures))
    return Unanswered(text, reason=(reached or failures)[-1].reason, unsent=all(one.unsent for one in failures))
