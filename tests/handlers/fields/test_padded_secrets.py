"""Whitespace around a secret in a variable is kept, and the log names it."""

import pytest

from pydrm.handlers.fields.secrets import read_reference


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("PADDED_BY_ECHO", "sk-12345678\n", "ends with a line break (from `echo`?)"),
        ("PADDED_ON_WINDOWS", "sk-12345678\r", "ends with a line break (from `echo`?)"),
        ("PADDED_IN_FRONT", " sk-12345678", "starts or ends with whitespace"),
        ("PADDED_INSIDE", "sk 1234\n5678", None),
    ],
)
def test_padded_variable_is_kept_and_named_once(name: str, value: str, cause: str | None, caplog):
    assert [read_reference(f"env:{name}", {name: value}) for _ in range(2)] == [value] * 2
    assert caplog.messages == ([f"{{env:{name}}} {cause}, which is used as part of the secret"] if cause else [])


def test_many_padded_variables_are_not_named_again_at_each_reconnect(caplog):
    environment = {f"PADDED_CUSTOMER_{number}": "key\n" for number in range(300)}

    for name in [*environment] * 2:
        read_reference(f"env:{name}", environment)

    assert len(caplog.messages) == 300
