"""Redacted copies of exceptions."""

import traceback
from urllib.error import HTTPError

import pytest

from pydrm.text.tracebacks import redacted_error

KEY = "sk_live_4f9Qz81m"


def hide(text: str) -> str:
    return text.replace(KEY, "{key}")


def raised(error: BaseException, cause: BaseException | None = None) -> BaseException:
    try:
        raise error from cause
    except BaseException as caught:  # noqa: BLE001 (any exception is returned)
        return caught


def formatted(error: BaseException, *, with_locals: bool = False) -> str:
    return "".join(traceback.TracebackException.from_exception(error, capture_locals=with_locals).format())


class ApiError(Exception):
    def __init__(self, *, detail: str) -> None:
        self.detail = detail

    def __str__(self) -> str:
        return self.detail


@pytest.mark.parametrize(
    "error",
    [
        ValueError(KEY),
        KeyError(KEY),
        FileNotFoundError(2, "No such file", KEY),
        ApiError(detail=KEY),
        HTTPError("http://feed.example", 401, KEY, None, None),
        ExceptionGroup(KEY, [raised(ValueError(KEY)), raised(KeyError(KEY))]),
    ],
    ids=lambda error: type(error).__name__,
)
def test_copy_has_the_same_traceback_without_secrets_or_locals(error: Exception) -> None:
    error.add_note(f"using {KEY}")
    raised(error, raised(TypeError(KEY)))
    before = formatted(error)

    copy = redacted_error(error, hide)

    assert formatted(copy, with_locals=True).split() == hide(before).split()
    assert KEY not in repr(vars(copy))
    assert formatted(error) == before


def test_copy_keeps_its_class_for_filters() -> None:
    assert type(redacted_error(ValueError(KEY), hide)) is ValueError


def test_cyclic_and_long_chains_are_copied() -> None:
    first = last = ValueError(KEY)
    first.__context__ = first
    for _ in range(2000):
        last, last.__context__ = ValueError(KEY), last

    assert formatted(redacted_error(first, hide)) == "ValueError: {key}\n"
    assert "additional exceptions are omitted" in formatted(redacted_error(last, hide))
