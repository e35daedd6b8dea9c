"""Watches a test's subprocess for internal errors. Python imports this module at startup if it is on PYTHONPATH."""

import os
import sys
from importlib.machinery import PathFinder

FOLDER = os.path.dirname(__file__)
REPORT = os.environ.get("INTERNAL_ERRORS")


def append(text, test=None):
    with open(REPORT, "a") as file:
        file.write(f"in process {os.getpid()}: {text}\0")


def load(spec):
    names = {"__name__": spec.name, "__file__": spec.origin}
    exec(spec.loader.get_code(spec.name), names)
    return names


class WatchOnImport:
    """An import hook that waits for a node's modules, because some tests check what a process imports."""

    @staticmethod
    def find_spec(name, path, target=None):
        if name != "pydrm.system.bugs" or (spec := PathFinder.find_spec(name, path)) is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_watch(module):
            execute(module)
            load(PathFinder.find_spec("watcher", [os.path.dirname(FOLDER)]))["Watcher"](append).install(setattr)

        spec.loader.exec_module = execute_and_watch
        return spec


if REPORT:
    sys.meta_path.insert(0, WatchOnImport)
if hidden := PathFinder.find_spec("sitecustomize", [entry for entry in sys.path if entry != FOLDER]):
    load(hidden)
