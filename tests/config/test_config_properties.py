"""Properties of `Config.load`: its three inputs agree, and a bad value raises an error that names a setting."""

import json
from datetime import timedelta
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from pydrm.config.config import Config
from pydrm.config.readers import READERS
from pydrm.errors import ConfigurationError, InvalidResource

REQUIRED = {"cluster": "orders", "node": "a"}
NAMES = st.text("ab1", min_size=1, max_size=4)
VALID = st.fixed_dictionaries(
    {"cluster": NAMES, "node": NAMES},
    optional={
        "admin": st.integers(1, 65535).map("127.0.0.1:{}".format),
        "lease_ttl": st.floats(2, 60),
        "quarantine": st.integers(1, 86_400),
        "give_up_after": st.integers(0, 1_000_000),
        "first_token": st.integers(1, 2**53 - 1) | st.just("clock"),
        "fast_takeover": st.booleans() | st.just("always"),
        "tune_interpreter": st.booleans(),
        "hand_over_messages": st.booleans(),
        "on_unfenced": st.sampled_from(["exit", "token"]),
        "labels": st.dictionaries(NAMES, NAMES, min_size=1, max_size=2),
    },
)

# Without `discover`, which looks up this machine's address.
SETTINGS = sorted({*READERS, *REQUIRED, "bind", "advertise"} - {"discover"})
PIECES = [
    "1",
    "0",
    "-",
    ".",
    ":",
    ",",
    "=",
    " ",
    '"',
    "s",
    "e999",
    "nan",
    "true",
    "127.0.0.1",
    "[::1]",
    "/a",
    "~",
    "\0",
    "²",
]
TEXT = st.lists(st.sampled_from(PIECES), max_size=4).map("".join)
SCALARS = TEXT | st.integers() | st.floats() | st.sampled_from([True, None, 10**400, b"1", timedelta(seconds=5)])
TABLES = st.dictionaries(
    st.sampled_from(["a", "b", "id", "kind", "weight", "rate", "per", "connections"]), SCALARS, max_size=3
)
VALUES = SCALARS | TABLES | st.lists(SCALARS | TABLES, max_size=2) | st.dictionaries(NAMES, TABLES, max_size=2)


def as_toml(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name} = {json.dumps(item)}" for name, item in value.items()) + "}"
    return json.dumps(value)


def as_variable(value: object) -> str:
    return ",".join(map("=".join, value.items())) if isinstance(value, dict) else str(value)


def failure_of(**arguments: Any) -> ConfigurationError | InvalidResource | None:
    try:
        Config.load(**arguments)
    except (ConfigurationError, InvalidResource) as error:
        return error
    return None


@pytest.mark.costly
@given(values=VALID)
@settings(max_examples=30)
def test_arguments_variables_and_file_agree(tmp_path_factory: pytest.TempPathFactory, values: dict[str, Any]):
    file = tmp_path_factory.getbasetemp() / "agreeing.toml"
    file.write_text("[pydrm]\n" + "".join(f"{name} = {as_toml(value)}\n" for name, value in values.items()))
    environ = {f"PYDRM_{name.upper()}": as_variable(value) for name, value in values.items()}

    config = Config.load(**values)

    assert {name: getattr(config, name) for name in values} == values
    assert Config.load(environ=environ) == Config.load(file) == config


@given(VALUES)
@settings(max_examples=30)
def test_any_argument_is_accepted_or_its_error_names_a_field(value: object):
    errors = [failure_of(**REQUIRED | {name: value}) for name in SETTINGS]

    assert [error for error in errors if isinstance(error, ConfigurationError) and not error.field] == []


@pytest.mark.costly
@given(TEXT)
@settings(max_examples=30)
def test_any_variable_is_accepted_or_its_error_names_a_field(text: str):
    required = {"PYDRM_CLUSTER": "orders", "PYDRM_NODE": "a"}

    errors = [failure_of(environ=required | {f"PYDRM_{name.upper()}": text}) for name in SETTINGS]

    assert [error for error in errors if error is not None and not error.field] == []


@given(name=st.sampled_from(SETTINGS), text=TEXT | st.sampled_from(["[]", "[{}]", "{a.b = 1}", "inf", "2026-05-01"]))
@settings(max_examples=30)
def test_any_line_of_the_file_is_accepted_or_explained(tmp_path_factory: pytest.TempPathFactory, name: str, text: str):
    file = tmp_path_factory.getbasetemp() / "any.toml"
    file.write_text(f"[pydrm]\n{name} = {text}\n", encoding="utf-8")

    error = failure_of(path=file, environ={"PYDRM_CLUSTER": "orders", "PYDRM_NODE": "a"})

    assert error is None or error.field or file.name in str(error)
