"""`Redactor`: removes the secrets that one hold has read from texts, before they are shown or logged."""

import threading
from collections.abc import Callable

from pydrm.text.redaction import redact

# A hold that lasts for months may see thousands of access tokens, so only the newest are redacted.
SECRETS_MAX = 64

_lock = threading.Lock()


class Redactor:
    """Knows the functions that a kind has passed to `use`, and the values that the application has registered."""

    __slots__ = ("_functions", "_registered")

    def __init__(self) -> None:
        self._functions: dict[object, Callable[[str], str]] | None = None
        self._registered: list[str] | None = None

    def redact(self, text: str) -> str:
        """Return *text* without any secret. Apply it to whatever quotes the third party or a library."""
        for function in (self._functions or {}).values():
            text = function(text)
        return self.without_registered(text)

    def use(self, key: object, function: Callable[[str], str]) -> None:
        """Make `redact` apply *function*, in place of the previous one for *key*."""
        self._functions = {**(self._functions or {}), key: function}

    # --- not for kinds -----------------------------------------------------------------------------------------------

    @property
    def has_secrets(self) -> bool:
        """Whether the handler has read a secret, or a hook may have set one."""
        return self._functions is not None or self._registered is not None

    def register(self, secret: str) -> None:
        """See `Hold.secret`. This method may be called from any thread."""
        with _lock:
            self._registered = [*(known for known in self._registered or () if known != secret), secret][-SECRETS_MAX:]

    def without_registered(self, text: str) -> str:
        """Return *text* without the values that were passed to `register`."""
        return redact(text, dict.fromkeys(self._registered, "{redacted}")) if self._registered and text else text
