"""`tokens_in`: reads the file of admin tokens."""

from __future__ import annotations

from pathlib import Path

from pydrm.errors import ConfigurationError
from pydrm.text.parsing import as_utf8


def tokens_in(path: Path, field: str) -> list[str]:
    """
    Return the tokens in the file at *path*, one per line. Errors never include the file's content.

    Raises:
        ConfigurationError: The file is unreadable or empty, or a line is not a valid header value.
    """
    try:
        content = as_utf8(path.read_bytes())
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}", field=field) from error
    lines = [line.strip() for line in content.splitlines()]
    tokens = [line.decode("latin-1") for line in lines if line]
    if not tokens:
        raise ConfigurationError(f"{path} is empty; it must contain one token per line", field=field)
    for number, token in enumerate(tokens, 1):
        if not (token.isascii() and token.isprintable()) or " " in token:
            message = f"{path}: token {number} must be printable ASCII without spaces"
            raise ConfigurationError(message, field=field)
    return tokens
