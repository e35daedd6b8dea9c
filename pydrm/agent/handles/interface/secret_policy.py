"""
Restricts which environment variables and files on this node definitions may reference.

A definition references secrets as `{env:NAME}` and `{file:PATH}`, and also names the host that they are sent to.
Any text can be a reference, even a customer's, so none is read unless a setting allows it. That is checked whenever a
secret is read, which doesn't depend on how a kind parses its fields, and notices a symlink that has changed. A limit
that is set is also checked before any handler runs, because a custom kind may resolve references itself.
"""

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from pydrm.core.state.records.resource import Json, Resource
from pydrm.system.private_files import private_problem

if TYPE_CHECKING:
    from pydrm.agent.handles.interface.context import HoldContext

# Secrets are read from environment variables or from files.
SECRET_SOURCES: tuple[str, ...] = ("env", "file")

# A reference to a secret: its source, and a name or a path. Kinds and sources use this pattern or a stricter one, so
# the policy below covers every reference that is resolved.
REFERENCE = re.compile(rf"\{{({'|'.join(SECRET_SOURCES)}):([^{{}}]*)\}}")


class SecretPolicy(msgspec.Struct, frozen=True):
    """
    Attributes:
        variables: The prefixes of the variables that may be read; None: no variable.
        directories: The directories whose files may be read, after links are followed. None: no file through a
            reference, but any through a field that is a path, except the node's own; see `pydrm.system.private_files`.
    """

    variables: Sequence[str] | None = None
    directories: Sequence[Path] | None = None

    @property
    def is_limited(self) -> bool:
        """Whether any limit is set."""
        return self.variables is not None or self.directories is not None

    def problem(self, resource: Resource) -> str:
        """Return why *resource* must not be opened on this node, or "" if it is allowed. May block on file I/O."""
        for source, name in _references(dict(resource.fields)):
            if not self._unset(source, name) and (problem := self.reference_problem(source, name)):
                return problem
        return ""

    def missing_setting(self, value: Json) -> str:
        """Return which setting a reference in *value* needs, if that is unset, or else ""."""
        return next(filter(None, (self._unset(source, name) for source, name in _references(value))), "")

    def reference_problem(self, source: str, name: str) -> str:
        """Return why `{source:name}` must not be read, or "" if it is allowed. May block on file I/O."""
        if unset := self._unset(source, name):
            return unset
        problem = self.variable_problem(name) if source == "env" else self.file_problem(name)
        return f"{{{source}:{name}}} {problem}" if problem else ""

    def variable_problem(self, name: str) -> str:
        """Return why the variable *name* must not be read, or "" if it is allowed."""
        if any(name.startswith(prefix) for prefix in self.variables or ()):
            return ""
        return "may not be read here: readable_variables does not allow it"

    def file_problem(self, path: str | Path) -> str:
        """
        Return why the file *path* must not be read, or "" if it is allowed.

        Symlinks can change, so call this right before opening the file.
        """
        if self.directories is None:
            return private_problem(path)
        try:
            real = Path(os.path.realpath(path))
            if any(real.is_relative_to(os.path.realpath(directory)) for directory in self.directories):
                return private_problem(path)
        except (OSError, ValueError) as error:
            return f"cannot be checked: {error}"
        return "may not be read here: readable_directories does not allow it"

    def _unset(self, source: str, name: str) -> str:
        setting, limit = ("variables", self.variables) if source == "env" else ("directories", self.directories)
        return f"{{{source}:{name}}} may not be read: readable_{setting} is not set" if limit is None else ""


_UNSET = SecretPolicy()
# For the holds that a test has made without a node.
_UNLIMITED = SecretPolicy(("",), (Path("/"),))


def policy_of(context: "HoldContext | None") -> SecretPolicy:
    """Return the policy of the node that runs the handler of *context*. May be called on any thread."""
    return _UNSET if context is None else context.services.secret_policy or _UNLIMITED


def has_references(resource: Resource) -> bool:
    """Return whether *resource* references any secret. Most don't, which saves a 1 ms hop to a thread."""
    return any(True for _ in _references(dict(resource.fields)))


def _references(value: Json) -> Iterator[tuple[str, str]]:
    """Yield the source and the name of each reference in *value*, including those in mapping keys."""
    if isinstance(value, str):
        yield from REFERENCE.findall(value)
    elif isinstance(value, Mapping):
        for name, item in value.items():
            yield from REFERENCE.findall(name)
            yield from _references(item)
    elif isinstance(value, (list, tuple)):
        for item in value:
            yield from _references(item)
