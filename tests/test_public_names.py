"""`pydrm` exports every type that a public call returns, so that apps can use it in annotations."""

import inspect
import re
import typing
from collections.abc import Iterator
from importlib import import_module
from pathlib import Path

import pydrm

# The faces of a manager, such as `drm.voters`: nobody makes one, and their names say what they are.
FACES = ["budgets", "settings", "voters", "webhooks"]
MODULES = [
    "pydrm",
    "pydrm.admin",
    "pydrm.config",
    "pydrm.integrations.oauth",
    "pydrm.integrations.postgres",
    "pydrm.testing",
    "pydrm.testing.conformance",
    "pydrm.testing.fixtures",
]


def test_every_type_that_a_call_returns_can_be_imported_from_pydrm():
    drm = pydrm.ResourceManager(cluster="c", node="a")
    returned: dict[type, str] = {}
    for owner in (pydrm.ResourceManager, *(type(getattr(drm, face)) for face in FACES)):
        _collect(owner, returned)

    assert {pydrm.AssignmentView, pydrm.ResourceRow, pydrm.NodeRow, pydrm.BudgetRow} <= returned.keys()
    assert [f"{call}: {type}" for type, call in returned.items() if type.__name__ not in pydrm.__all__] == []


def test_the_reference_has_every_public_name():
    """`automodule` has each name of a module."""
    page = "".join(path.read_text() for path in (Path(__file__).parents[1] / "docs" / "reference").glob("*.md"))
    named = {found.rpartition(".")[2] for found in re.findall(r"auto(?:class|function):: ([\w.]+)", page)}
    for module in re.findall(r"automodule:: ([\w.]+)", page):
        named |= set(import_module(module).__all__)
    drm = pydrm.ResourceManager(cluster="c", node="a")

    assert set(pydrm.__all__) | {type(getattr(drm, face)).__name__ for face in FACES} <= named


def test_every_public_signature_can_be_inspected():
    """Frameworks and pytest plugins call `inspect.signature`, which evaluates the annotations."""
    drm, client = pydrm.ResourceManager(cluster="c", node="a"), pydrm.Client("8001")
    modules = [import_module(name) for name in MODULES]
    public = [getattr(module, name) for module in modules for name in module.__all__]
    public += [type(getattr(owner, face)) for owner in (drm, client) for face in FACES]
    functions = [inspect.unwrap(one) for one in public if not inspect.isclass(one)]
    for owner in filter(inspect.isclass, public):
        functions += [one for name, one in inspect.getmembers(owner) if name == "__init__" or name[0] != "_"]

    signatures = {one.__qualname__: inspect.signature(one) for one in functions if inspect.isfunction(one)}

    assert {"ResourceManager.collector", "Budgets.list", "pydrm_node"} <= signatures.keys()


def _collect(owner: type, returned: dict[type, str]) -> None:
    for name, call in inspect.getmembers(owner, inspect.isfunction):
        if name.startswith("_"):
            continue
        # These are imported only for type checkers, because their modules are loaded on first use.
        names = vars(import_module(call.__module__)) | {"Collector": object, "Plugin": object}
        hints = typing.get_type_hints(call, names)
        for type in _parts(hints.get("return")):
            if type not in returned:
                returned[type] = f"{owner.__name__}.{name}"
                if typing.is_typeddict(type):
                    fields = typing.get_type_hints(type).values()
                    returned.update({part: f"{owner.__name__}.{name}" for field in fields for part in _parts(field)})
                else:
                    _collect(type, returned)


def _parts(hint: object) -> Iterator[type]:
    """The classes of pydrm in a type, such as `ResourceRow` in `list[ResourceRow]`."""
    # What pydrm.web returns is for a framework, which mounts it.
    if inspect.isclass(hint) and hint.__module__.startswith("pydrm") and not hint.__module__.endswith(".probes"):
        yield hint
    for argument in typing.get_args(hint):
        yield from _parts(argument)
