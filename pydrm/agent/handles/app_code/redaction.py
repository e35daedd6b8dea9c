"""
Removes a resource's secrets from texts and exceptions of the application, before they are logged or reported.

A callback may quote a message in which the server echoes a credential.
"""

import re
from collections.abc import Iterator

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.interface.secret_policy import REFERENCE
from pydrm.core.state.records.resource import Resource
from pydrm.text.redaction import redact
from pydrm.text.tracebacks import redacted_error

# Matches the names of headers and source settings that carry a credential.
# Shorter values would match unrelated text.
_CREDENTIAL = re.compile("auth|cookie|key|password|secret|token", re.IGNORECASE)
_SECRET_CHARACTERS_MIN = 4


def without_secrets(context: HoldContext, text: str) -> str:
    """Return *text* without the secrets that the handler has read, and without those in the definition."""
    return redact(context.redactor.redact(text), dict.fromkeys(_literal_secrets(context.resource), "{redacted}"))


def loggable(context: HoldContext, error: BaseException) -> BaseException:
    """Return the `exc_info` for *error*: a redacted copy if the resource has secrets, or else *error* itself."""
    if context.redactor.has_secrets or any(_literal_secrets(context.resource)):
        return redacted_error(error, lambda text: without_secrets(context, text))
    return error


def _literal_secrets(resource: Resource) -> Iterator[str]:
    """Yield the credentials that the definition contains directly, rather than by reference."""
    headers, config = (value if isinstance(value, dict) else {} for value in map(resource.get, ("headers", "config")))
    lines = [line for name, line in (*headers.items(), *config.items()) if _CREDENTIAL.search(name)]
    urls = [url for url in map(resource.get, ("url", "proxy")) if "@" in str(url) or "?" in str(url)]
    urls += [url for url in config.values() if "://" in str(url) and "@" in str(url)]
    for value in (
        resource.get("password"),
        resource.get("secret"),
        *urls,
        *[str(line).rpartition(" ")[2] for line in lines],
    ):
        if isinstance(value, str) and len(value) >= _SECRET_CHARACTERS_MIN and not REFERENCE.search(value):
            yield value
