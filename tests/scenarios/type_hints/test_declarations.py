"""What editors and type checkers see matches what runs. `mypy` itself checks right_uses.py and typos.py."""

import ast
import inspect
import pydoc
import runpy
from importlib import import_module
from pathlib import Path
from typing import get_args, get_type_hints

import pytest

import pydrm
from pydrm.config.arguments import Arguments
from pydrm.core.state.records.assignments import Condition, Phase
from pydrm.core.state.records.failures import Origin

MODULES = [
    "pydrm",
    "pydrm.client",
    "pydrm.config",
    "pydrm.errors",
    "pydrm.results",
    "pydrm.testing",
    "pydrm.testing.conformance",
]


def test_the_right_uses_are_valid_at_run_time() -> None:
    names = runpy.run_path(str(Path(__file__).with_name("right_uses.py")))

    assert (names["drm"]._config.lease_ttl, names["drm"]._config.quarantine) == (5, 120)


@pytest.mark.parametrize("name", MODULES)
def test_dir_and_help_list_every_public_name(name: str) -> None:
    module = import_module(name)
    text = pydoc.plain(pydoc.render_doc(module))

    assert set(module.__all__) <= set(dir(module))
    classes = [one for one in module.__all__ if inspect.isclass(getattr(module, one))]
    assert [one for one in classes if f"class {one}(" not in text] == []


def test_the_constructor_and_load_agree_on_the_type_of_each_setting() -> None:
    constructor = get_type_hints(pydrm.ResourceManager.__init__)
    del constructor["host"], constructor["return"]
    constructor["cluster"] |= None  # `load` may find it elsewhere

    assert constructor == {name: get_type_hints(Arguments)[name] for name in constructor}


def test_literals_cover_the_states_and_origins_of_the_state_machine() -> None:
    internal = {state.value for state in (*Phase, *Condition)} - set(get_args(pydrm.ResourceState))

    assert internal == {"held", "parked", "ready"}
    assert set(get_args(pydrm.FailureOrigin)) == set(Origin)


def test_blocking_message_declares_the_attributes_of_every_message() -> None:
    tree = ast.parse(inspect.getsource(pydrm.BlockingMessage))
    declared = {node.target.id for node in ast.walk(tree) if isinstance(node, ast.AnnAssign)}
    exported = [getattr(pydrm, name) for name in pydrm.__all__]
    messages = [one for one in exported if inspect.isclass(one) and issubclass(one, pydrm.Message)]
    public = {name for message in messages for name in dir(message) if not name.startswith("_")}

    assert declared == public - {"hold", *dir(pydrm.BlockingMessage)}
