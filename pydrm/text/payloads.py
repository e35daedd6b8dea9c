"""Encodes the payload of an event. Nodes and `Client` share it, so a body is the same however it was published."""

from __future__ import annotations

import dataclasses
import json
import re
from datetime import date, time
from decimal import Decimal
from enum import Enum
from uuid import UUID

from pydrm.errors import ConfigurationError

JSON = "application/json"

# RFC 9110, section 8.3.1. Parameters only have to be safe in a header.
_MEDIA_TYPE = re.compile(r"[\w!#$&^.+-]{1,127}/[\w!#$&^.+-]{1,127}( ?;[ -~]{0,254}[!-~])?", re.ASCII)


def encode_payload(payload: object, content_type: str | None = None) -> tuple[bytes, str]:
    """Return the body and its media type. Bytes and strings stay as they are. Raises ConfigurationError."""
    if content_type is not None and not (isinstance(content_type, str) and _MEDIA_TYPE.fullmatch(content_type)):
        raise ConfigurationError(f"must be a media type such as {JSON}, not {content_type!r}", field="content_type")
    if isinstance(payload, (bytes, bytearray, memoryview)):
        return bytes(payload), content_type or "application/octet-stream"
    if isinstance(payload, str):
        return _utf8(payload), content_type or "text/plain; charset=utf-8"
    if content_type is not None and "json" not in content_type.lower():
        raise ConfigurationError(f"must be bytes or a string to be sent as {content_type}", field="payload")
    try:
        text = json.dumps(payload, ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_json_value)
    except (TypeError, ValueError, RecursionError) as error:
        remedy = f'convert it, or serialize it yourself and pass content_type="{JSON}"'
        message = f"must be bytes, a string or JSON values: {error}; {remedy}"
        raise ConfigurationError(message, field="payload") from None
    return _utf8(text), content_type or JSON


def _json_value(value: object) -> object:
    if isinstance(value, (date, time)):
        return value.isoformat()
    # A string, because most receivers would round a number.
    if isinstance(value, (Decimal, UUID)):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


def _utf8(text: str) -> bytes:
    try:
        return text.encode()
    except UnicodeEncodeError as error:
        raise ConfigurationError(f"is not valid Unicode: {error}", field="payload") from None
