"""Counts with their nouns, for messages."""


def counted(number: int, one: str, many: str = "") -> str:
    """Return "1 file" or "2 files". Pass *many* if the plural isn't *one* with an "s"."""
    return f"{number} {one if number == 1 else many or one + 's'}"
