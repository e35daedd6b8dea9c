"""
The private names used to collect the released API.

This is the only file here to update when something private is renamed; `surface.json` contains no private names.
"""

import sys
from importlib import import_module
from typing import Any

import msgspec
from msgspec.structs import replace

from pydrm import Resource, ResourceManager

# Their values are words that answers, errors and commands are full of.
_WORDS = {
    "state of a resource": ("Phase", "Condition", "SuspensionCause"),
    "state of a node": ("NodeState",),
    "role of a node": ("Role",),
    "reason of a refusal": ("Reason",),
}


def exit_codes() -> dict[str, int]:
    """Return the exit codes of the commands, by name, and that of a node that had to end itself."""
    return {code.name: int(code) for code in _found("Exit")} | {"UNFENCED": _found("EXIT_UNFENCED")}


def words() -> dict[str, set[str]]:
    return {what: {str(word.value) for name in names for word in _found(name)} for what, names in _WORDS.items()}


def definition_of(manager: ResourceManager, resource: Resource) -> bytes:
    """The definition that `manager.add(resource)` puts into the log. Connects to nothing. Raises InvalidResource."""
    return msgspec.msgpack.encode(manager._builder.definition(resource))


def stored_definitions(manager: ResourceManager) -> dict[str, bytes]:
    """Return the definitions in the cluster, by id, as `definition_of` has them: without their source."""
    records = manager._running().engine.state.records
    return {id: msgspec.msgpack.encode(replace(record.definition, source="")) for id, record in records.items()}


def _found(name: str) -> Any:
    for with_all_others in ("pydrm.manager", "pydrm.cli.main"):
        import_module(with_all_others)
    modules = [module for path, module in sorted(sys.modules.items()) if path.partition(".")[0] == "pydrm"]
    return next(getattr(module, name) for module in modules if name in vars(module))
