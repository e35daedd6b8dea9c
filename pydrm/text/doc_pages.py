"""
The pages of the documentation, which the package carries: `pydrm docs PAGE` prints one.

Errors name the page that helps by `see`.
"""

from __future__ import annotations

from pathlib import Path

_PACKAGE = Path(__file__).parent.parent
# An installed package has them beside the code, a clone beside the package.
_PLACES = (_PACKAGE / "docs", _PACKAGE.parent / "docs")


def see(page: str) -> str:
    """Return the words with which an error refers to *page*."""
    return f"see `pydrm docs {page}`"


def names() -> list[str]:
    """Return the names of all pages but the decisions."""
    return sorted(path.stem for path in _directory().glob("*.md"))


def text_of(page: str) -> str | None:
    """Return the text of *page*; None if there is no such page."""
    return (_directory() / f"{page}.md").read_text("utf-8") if page in names() else None


def _directory() -> Path:
    return next((place for place in _PLACES if place.is_dir()), _PLACES[0])
