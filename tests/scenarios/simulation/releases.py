"""
Simulated clusters in which some nodes run the code of an earlier release.

The release is imported from the git history under another package name. It shares the errors with this version, and
runs on this version's simulated hosts, network and third party.
"""

import importlib
import inspect
import re
import sys
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType
from typing import Any

from pydrm import Resource, errors
from pydrm.testing.simulation.cluster import SimulatedCluster, Version
from pydrm.testing.simulation.host import SimHost
from pydrm.testing.simulation.replicas import SimulatedReplicas
from tests.scenarios.compatibility.history import unpack_release
from tests.scenarios.compatibility.stored_cluster import RELEASES

CURRENT = Version()

# Import statements, and the module names that are passed to `import_module`.
_PACKAGE = re.compile(r'(?<=from )pydrm(?=[ .])|(?<=import )pydrm\b|(?<=")pydrm(?=\.[a-z_.{}]+")')


class Release:
    def __init__(self, commit: str, directory: Path) -> None:
        self.protocol = RELEASES[commit]
        self._name = f"pydrm_{commit}"
        if self._name not in sys.modules:
            self._import(unpack_release(commit, directory))
        self.version = Version(self._manager_class(), self.module("core.invariants").check)

    def module(self, name: str) -> ModuleType:
        return importlib.import_module(f"{self._name}.{name}")

    def set_up(self, cluster: SimulatedCluster, manager: Any, host: SimHost) -> None:
        """Let the release's own simulator register its simulated handlers, since it knows their interfaces."""
        stage = self.module("testing.simulation.stage")
        manager._built_in.webhook.use(lambda: stage.SimPoster(cluster.receiver, host, cluster.third_party))
        stage.Stage._set_up_held(cluster, manager, host)

    def _import(self, package: Path) -> None:
        for path in package.rglob("*.py"):
            path.write_text(_PACKAGE.sub(self._name, path.read_text()))
        sys.modules[f"{self._name}.errors"] = errors
        spec = spec_from_file_location(self._name, package / "__init__.py")
        sys.modules[self._name] = module_from_spec(spec)
        spec.loader.exec_module(sys.modules[self._name])

    def _manager_class(self) -> type:
        package = sys.modules[self._name]
        known = inspect.signature(package.ResourceManager).parameters

        class Manager(package.ResourceManager):
            def __init__(self, **settings: Any) -> None:
                super().__init__(**{name: value for name, value in settings.items() if name in known})

            async def add(self, *resources: Resource, **options: Any) -> Any:
                return await super().add(*(package.Resource.from_dict(one.to_dict()) for one in resources), **options)

        return Manager


class Mixed:
    """A mixin for simulated clusters that sets up the nodes of *release*."""

    def __init__(self, release: Release, seed: int, **options: Any) -> None:
        self.release = release
        super().__init__(seed, **options)

    def protocols(self) -> set[int]:
        return {state.settings.protocol for state in self._states() if state.settings is not None}

    def _set_up(self, manager: Any, host: SimHost) -> None:
        if isinstance(manager, self.release.version.manager_class):
            self.release.set_up(self, manager, host)
        else:
            super()._set_up(manager, host)


class MixedCluster(Mixed, SimulatedCluster):
    """Each process that starts runs one of `versions`, chosen at random."""

    def __init__(self, release: Release, seed: int, **options: Any) -> None:
        self.versions = [release.version]
        super().__init__(release, seed, **options)

    def start(self, name: str, version: Version | None = None) -> None:
        super().start(name, version or self.random.choice(self.versions))

    def replace(self, name: str, version: Version) -> None:
        """Stop the node gracefully, and start it with *version*."""
        self.resume(name)
        self.stop(name)
        self.run(1.5)
        self.kill(name)
        self.start(name, version)
        self.run(1.0)


class MixedReplicas(Mixed, SimulatedReplicas):
    def deploy(self, version: Version, *, directories: bool = False) -> None:
        """Change the pod template, and start a rollout."""
        self.version, self.directories = version, directories
        self.roll_out(surge=self.random.choice([1, 3]))
