"""
The next version of pydrm, beside this one in the same process.

The package is imported a second time under another name. Each module of that copy is extended right after it has run,
so the modules that import it see only the extended form. No source text is changed.

The errors and `Resource`, which an app handles, are shared by both versions. Everything that is sent, stored or kept in
the state belongs to one version or the other.

The next version has one more wire format and one more protocol, which adds
    a command, `Annotate`, which puts a note on a resource;
    a field in an old command, `AddResources.note`, which is always sent, and has an effect under the new protocol;
    a field in an old record, `Record.note`.

Its protocol becomes active some seconds after all nodes support it, instead of a day.
"""

import builtins
import importlib
import sys
from collections.abc import Callable
from functools import cache
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import spec_from_file_location
from types import ModuleType
from typing import Any

import attrs
from msgspec.structs import replace

import pydrm
from pydrm import Resource, ResourceManager, errors
from pydrm.agent.leader import upgrade
from pydrm.core import codec, command_table
from pydrm.core.commands.request import Command
from pydrm.core.commands.resources import AddResources
from pydrm.core.decide import protocol
from pydrm.core.decide.decision import Decision
from pydrm.core.invariants import check
from pydrm.core.state.changes import Defined
from pydrm.core.state.records.definitions import Record
from pydrm.core.state.responses import Done, Reason, Rejected
from pydrm.engine.links import handshake
from pydrm.testing.simulation.cluster import Version

NAME = "pydrm_next"
NOTE = "added by the next version"
WAIT_S = 2.0
PROTOCOL = protocol.PROTOCOL + 1


@attrs.frozen
class NextVersion:
    """
    Attributes:
        module: Returns one of its modules, by the name within pydrm.
    """

    version: Version
    module: Callable[[str], ModuleType]


@cache
def next_version() -> NextVersion:
    """Import the next version, once per process."""
    sys.meta_path.insert(0, _Finder())
    version = Version(_next(ResourceManager), _next(check))
    return NextVersion(version, lambda name: importlib.import_module(f"{NAME}.{name}"))


def _next(original: Any) -> Any:
    """Return the next version's counterpart of a class or function."""
    return getattr(importlib.import_module(_renamed(original.__module__)), original.__name__)


# --- what the next version adds --------------------------------------------------------------------------------------


def note_of(state: Any, command: Any) -> str:
    """Return the note that an `AddResources` gives to new resources."""
    return command.note if protocol.protocol_active(state.settings, PROTOCOL) else ""


def _extend_record(module: Any) -> None:
    base = module.Record

    class Record(base):
        note: str = ""

        def parts(self) -> tuple[object, ...]:
            return (*base.parts(self), self.note) if self.note else base.parts(self)

    module.Record = Record


def _extend_commands(module: Any) -> None:
    class AddResources(module.AddResources):
        note: str = ""

    class Annotate(_next(Command)):
        resource: str
        note: str

    module.AddResources, module.Annotate = AddResources, Annotate


def _extend_table(module: Any) -> None:
    add = module.COMMANDS[_next(AddResources)]
    decision, defined = _next(Decision), _next(Defined)

    def decide_add(state: Any, command: Any) -> Any:
        def noted(change: Any) -> Any:
            if not isinstance(change, defined) or change.record.definition.id in state.records:
                return change
            return defined(replace(change.record, note=note_of(state, command)))

        decided = add.decider(state, command)
        return replace(decided, changes=tuple(map(noted, decided.changes)))

    def decide_annotate(state: Any, command: Any) -> Any:
        record = state.records.get(command.resource)
        if record is None:
            return decision(_next(Rejected)(_next(Reason).NOT_FOUND, command.resource))
        return decision(_next(Done)(), (defined(replace(record, note=command.note)),))

    module.COMMANDS[_next(AddResources)] = add._replace(decider=decide_add)
    module.COMMANDS[_annotate()] = module.Row(100, decide_annotate, PROTOCOL, module.Moves.FEW)


def _send_the_note(module: Any) -> None:
    encode, add = module.encode_command, _next(AddResources)
    module.encode_command = lambda command: encode(replace(command, note=NOTE) if type(command) is add else command)


def _extend_manager(module: Any) -> None:
    async def annotate(self: Any, id: str, note: str) -> None:
        await self._proposer.propose(_annotate()(id, note), 10.0)

    module.ResourceManager.annotate = annotate


def _annotate() -> Any:
    return sys.modules[_renamed(AddResources.__module__)].Annotate


def _setting(**values: object) -> Callable[[ModuleType], None]:
    """Return an extension that replaces existing attributes of a module."""

    def extend(module: ModuleType) -> None:
        assert values.keys() <= vars(module).keys(), f"{module.__name__} lacks one of {sorted(values)}"
        vars(module).update(values)

    return extend


_EXTENSIONS = (
    (errors.__name__, _setting(**{name: one for name, one in vars(errors).items() if isinstance(one, type)})),
    (Resource.__module__, _setting(Resource=Resource)),
    (handshake.__name__, _setting(WIRE_FORMAT=handshake.WIRE_FORMAT + 1)),
    (protocol.__name__, _setting(PROTOCOL=PROTOCOL)),
    (upgrade.__name__, _setting(WAIT_S=WAIT_S)),
    (Record.__module__, _extend_record),
    (AddResources.__module__, _extend_commands),
    (command_table.__name__, _extend_table),
    (codec.__name__, _send_the_note),
    (ResourceManager.__module__, _extend_manager),
)


# --- the second import -----------------------------------------------------------------------------------------------


def _renamed(module: str) -> str:
    package, dot, rest = module.partition(".")
    return f"{NAME}{dot}{rest}" if package == "pydrm" else module


def _import(name: str, *arguments: Any, **keywords: Any) -> ModuleType:
    return builtins.__import__(_renamed(name), *arguments, **keywords)


class _Loader(SourceFileLoader):
    """Runs a module with its imports of pydrm redirected to the copy, and then extends it."""

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = {**vars(builtins), "__import__": _import}
        super().exec_module(module)
        for name, extend in _EXTENSIONS:
            if _renamed(name) == module.__name__:
                extend(module)


class _Finder:
    """Finds the modules of the copy in the files of pydrm."""

    def find_spec(self, name: str, path: Any = None, target: object = None) -> ModuleSpec | None:
        if name.partition(".")[0] != NAME:
            return None
        found = pydrm.__spec__ if name == NAME else PathFinder.find_spec(name, path)
        if found is None or found.origin is None:
            return None
        return spec_from_file_location(name, found.origin, loader=_Loader(name, found.origin))
