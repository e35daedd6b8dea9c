"""Detection of distinct ids that look identical."""

from collections.abc import Callable
from unicodedata import normalize

_JOINERS = str.maketrans("", "", "\u200c\u200d")


def lookalike_warning(id: str, exists: Callable[[str], bool]) -> str:
    """Return a warning if an id that looks like *id* exists, otherwise ""."""
    other = next(filter(exists, _lookalikes(id)), None)
    return "" if other is None else f"{id!r} and {other!r} look alike but are different resources"


def _lookalikes(id: str) -> list[str]:
    """
    Return ids that look like *id*: with or without surrounding spaces, and in other Unicode normal forms.

    macOS encodes "é" in file names as two code points, other systems as one.
    """
    others = [id.strip(), f"{id} ", f" {id}"]
    # This is called for each resource that is added, and most ids are ASCII.
    if not id.isascii():
        others += [normalize("NFC", id), normalize("NFD", id), normalize("NFKC", id), id.translate(_JOINERS)]
    return [other for other in others if other and other != id]
