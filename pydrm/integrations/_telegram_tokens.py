"""
Removes Telegram's tokens from the logs of the SDKs.

The token is part of each URL. httpx logs those at INFO, and some of aiohttp's errors quote them.
"""

import logging
import re
from contextlib import suppress

_TOKEN_IN_URL = re.compile(r"(?<=/bot)\d+(:|%3A)[\w-]+")


def redact_in(*loggers: str) -> None:
    """Redact the tokens in the records of *loggers* from now on. Idempotent."""
    for name in loggers:
        logging.getLogger(name).addFilter(_redact)


def _redact(record: logging.LogRecord) -> bool:
    with suppress(Exception):  # a handler reports a record that cannot be formatted, but a filter would raise
        text = record.getMessage()
        if record.exc_info:
            text += f"\n{logging.Formatter().formatException(record.exc_info)}"
        redacted, count = _TOKEN_IN_URL.subn("{redacted}", text)
        if count:
            record.msg, record.args, record.exc_info = redacted, (), None
    return True
