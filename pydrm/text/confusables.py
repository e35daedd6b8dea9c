"""Ids that people cannot tell from each other, though they are two."""

from __future__ import annotations

from collections.abc import Callable
from unicodedata import normalize

_JOINERS = str.maketrans("", "", "\u200c\u200d")


def remark_on_id(id: str, exists: Callable[[str], bool]) -> str:
    """Return a remark for people if an id that looks like *id* exists; or ""."""
    other = next(filter(exists, _lookalikes(id)), None)
    return "" if other is None else f"{id!r} and {other!r} look alike, and are two resources"


def _lookalikes(id: str) -> list[str]:
    """
    Return ids that look like *id*: with or without a space at an end, and in the other forms of Unicode.

    macOS writes "é" in the names of files as two characters, and other systems as one.
    """
    others = [id.strip(), f"{id} ", f" {id}"]
    # This is called for each resource that is added, and most ids are ASCII.
    if not id.isascii():
        others += [normalize("NFC", id), normalize("NFD", id), normalize("NFKC", id), id.translate(_JOINERS)]
    return [other for other in others if other and other != id]
