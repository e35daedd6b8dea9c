"""
Validates the values that an `on_connect` or `on_request` hook sets, and redacts them from errors.

A hook sets literal credentials, with no reference to show instead. So the parts of its values are redacted, because a
server may echo one in its close reason. `text.credentials` selects them.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager
from math import inf
from urllib.parse import unquote, urlsplit

import attrs

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.work.closing import Releasing
from pydrm.errors import Temporary
from pydrm.handlers.fields.checkpoint import checkpoint_text
from pydrm.handlers.fields.reader import InvalidField, plain_headers
from pydrm.handlers.fields.secrets import Secrets
from pydrm.handlers.fields.unused_position import check_position_is_used
from pydrm.handlers.http.connect_hook import Connect, Repositioned, last_failure_of, socket_of
from pydrm.handlers.http.hook_run import HookRun
from pydrm.text.credentials import SECRET_CHARACTERS_MIN, has_public_parts, possible_secrets
from pydrm.text.plain_values import text_of
from pydrm.text.redaction import REDACTED_CHARACTERS_MAX, redact

# Matches a URL query in an error message. HTTP clients show the requested URL, including its signature.
_QUERY = re.compile(r"(https?://[^\s?'\"]*)(\?[^\s'\"]+)?")


def checked_headers(value: object, field: str) -> dict[str, str]:
    """Return the headers that the hook of *field* set. Raises Temporary if they are invalid."""
    if isinstance(value, Mapping):
        value = {
            text_of(name): text_of(line) if isinstance(line, (str, int, float)) else line
            for name, line in value.items()
        }
    try:
        return plain_headers(value, {})  # type: ignore[arg-type]  # it checks any value
    except InvalidField as error:
        raise Temporary(f"{field} set invalid headers: {error}") from None


def checked_max_age(value: object) -> float | None:
    """Return the `max_age` that an `on_connect` hook set. Raises Temporary if it is invalid."""
    if value is None:
        return None
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 < value < inf:
        raise Temporary("on_connect set an invalid max_age: expected a positive number of seconds, or None")
    return value


class ConnectValues[T]:
    """
    What *hook* sets on *connect*, which the hold redacts from now on. Create it before the hook runs.

    Args:
        apply: Validates the values, and returns the configuration of the connection.
        is_repeat: Whether the hook is being called again after `Repositioned`.
    """

    def __init__(
        self,
        context: HoldContext,
        hook: HookRun,
        connect: Connect,
        secrets: Secrets,
        apply: Callable[[Connect], T],
        is_repeat: bool,
    ) -> None:
        self._context = context
        self._hook = hook
        self._connect = connect
        self._apply = apply
        self._is_repeat = is_repeat
        self._position = context.position.read()
        context.position.hook_begins()
        connect.last_failure = last_failure_of(context)
        known = (*connect.headers.values(), *connect.subscribe)
        self._secrets = HookSecrets.of(
            secrets,
            "on_connect",
            lambda: (connect.url, [connect.headers, connect.subscribe]),
            known,
            lambda: socket_of(connect).sent,
        )
        context.redactor.use("on_connect", self._secrets.redact)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the hook in this block. It redacts a HandlerError, and after Releasing it waits to be cancelled."""
        with self._secrets.redacted():
            try:
                yield
            except Releasing:
                await asyncio.Event().wait()

    def applied(self) -> T:
        """
        Return the result of *apply*. Call this right before connecting.

        Raises:
            Temporary: A value is invalid, or a cooldown began while the hook ran.
            Repositioned: The hook has changed the position, unless this call of it is a repeat.
        """
        context = self._context
        if context.position.given is not None and not self._is_repeat:
            before, after = (
                checkpoint_text(context.resource, one) for one in (self._position, context.position.read())
            )
            if before != after:
                raise Repositioned
        applied = self._apply(self._connect)
        self._hook.check_cooldown()
        return applied

    def check_position(self, *request: object) -> None:
        """Warn if the hook has removed the checkpoint from the *request*. Not for a hook that has logged in."""
        connect = self._connect
        # Otherwise the app may send the position later.
        if not (self._hook.is_generator or connect.state or socket_of(connect).interceptor):
            check_position_is_used(self._context, self._hook.label, self._position, request)


@attrs.frozen(repr=False, kw_only=True)
class HookSecrets(Secrets):
    """
    The secrets of a definition, plus the values that a hook sets for one connection or request.

    Attributes:
        field: The field that names the hook.
        current: Returns the current URL and other values, so that they are redacted even if the hook fails partway.
        known: The values from the definition, which are either public or already redacted.
        sent: Returns the secrets that the hook has sent on its socket.
    """

    field: str
    current: Callable[[], tuple[object, Iterable[object]]]
    known: frozenset[str | bytes]
    sent: Callable[[], Iterable[str]]

    @classmethod
    def of(
        cls,
        secrets: Secrets,
        field: str,
        current: Callable[[], tuple[str, Iterable[object]]],
        known: Iterable[str | bytes],
        sent: Callable[[], Iterable[str]] = tuple,
    ) -> HookSecrets:
        """Call this before the hook runs."""
        url = current()[0]
        known = frozenset((url, *_url_texts(url), *known))
        return cls(values=secrets.values, field=field, current=current, known=known, sent=sent)

    def redact(self, text: str, most: int = REDACTED_CHARACTERS_MAX) -> str:
        """Redact the secrets and all values set by the hook from *text*."""
        text = _QUERY.sub(lambda url: f"{url[1]}?..." if url[2] else url[0], super().redact(text))
        hidden = {
            value: f"{{{self.field}}}" for value in {*self._texts()} - self.known if len(value) >= SECRET_CHARACTERS_MIN
        }
        messages = {value: hidden.pop(value) for value in [*hidden] if has_public_parts(value)}
        return redact(redact(text, messages, parts=False), hidden, most=most)

    def _texts(self) -> Iterator[str]:
        url, others = self.current()
        if isinstance(url, str):
            yield url
            yield from _url_texts(url)
        yield from possible_secrets(others)
        yield from self.sent()


def _url_texts(url: str) -> Iterator[str]:
    """Yield the parts of *url* that may be secret, both verbatim and percent-decoded."""
    try:
        parts = urlsplit(url)
    except ValueError:
        return
    login = parts.netloc.rpartition("@")[0].split(":")
    for text in (*parts.path.split("/"), *re.split("[&=]", parts.query), *login, parts.query):
        yield text
        yield unquote(text)
