"""
`PrivatePackage`: loads modules of an installed package beside `sys.modules`, without the package's `__init__`.

The `__init__` of PySyncObj imports all that it can do: TCP, gzip, ctypes and cryptography, which takes a tenth of
a node's start. It also changes the standard library's `pickle` for the whole process.
"""

from __future__ import annotations

import builtins
from collections.abc import Collection, Mapping, Sequence
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec, module_from_spec
from types import ModuleType
from typing import Any


class PrivatePackage:
    """
    Args:
        name: The package.
        without: Its modules that are not loaded. All names in them are None.

    Raises:
        ModuleNotFoundError: The package is not installed.
    """

    def __init__(self, name: str, *, without: Collection[str]) -> None:
        found = find_spec(name)
        if found is None or found.submodule_search_locations is None:
            raise ModuleNotFoundError(f"No module named {name!r}", name=name)
        self._name = name
        self._path = list(found.submodule_search_locations)
        self._root = ModuleType(name)
        self._modules: dict[str, ModuleType] = {module: _Empty(module) for module in without}

    def module(self, name: str) -> ModuleType:
        """Return the module *name* of the package, always the same one."""
        if name not in self._modules:
            self._modules[name] = self.copy_of(name)
        setattr(self._root, name, self._modules[name])
        return self._modules[name]

    def copy_of(self, name: str) -> ModuleType:
        """
        Return the module *name* with globals of its own.

        Raises:
            ModuleNotFoundError: The package has no such module.
        """
        spec = self._spec(name)
        made = module_from_spec(spec)
        # Import statements look up `__import__` there.
        vars(made)["__builtins__"] = {**vars(builtins), "__import__": self._import}
        assert spec.loader is not None
        spec.loader.exec_module(made)
        return made

    def _spec(self, name: str) -> ModuleSpec:
        spec = PathFinder.find_spec(f"{self._name}.{name}", self._path)
        if spec is None:
            raise ModuleNotFoundError(f"No module named '{self._name}.{name}'", name=f"{self._name}.{name}")
        return spec

    def _import(
        self,
        name: str,
        globals: Mapping[str, Any] | None = None,
        locals: Mapping[str, Any] | None = None,
        fromlist: Sequence[str] | None = (),
        level: int = 0,
    ) -> ModuleType:
        """Do what `__import__` does, with the modules of the package from here."""
        if level:
            return self.module(name)
        package, _, inner = name.partition(".")
        if package != self._name:
            return builtins.__import__(name, globals, locals, fromlist or (), level)
        module = self.module(inner)
        return module if fromlist else self._root


class _Empty(ModuleType):
    def __getattr__(self, name: str) -> None:
        if name.startswith("__"):
            raise AttributeError(name)
