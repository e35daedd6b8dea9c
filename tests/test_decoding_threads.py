"""
msgspec analyzes each struct at import time, because before version 0.23 it can crash if two threads do that at once.

See `pydrm.core.codec.prepare_decoding`.
"""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

import pydrm

PACKAGE = Path(pydrm.__file__).parent

# The files whose functions pass a type to msgspec, and those types.
DECODED_LATER = {
    "admin/requests/bodies.py": "[one for one in vars(bodies).values() if is_body(one)]",
    "core/codec.py": "[data_directory.Identity, upgrade.Counted]",
    "engine/disk/snapshots.py": "[snapshots.SnapshotHeader]",
    "handlers/http_poll/position.py": "[position.PollPosition]",
    "manager/lifecycle/kubernetes.py": "[kubernetes._Page, kubernetes._Failure]",
}

# The analysis calls Python code to read the annotations, and a cached one doesn't.
PRINT_UNPREPARED = f"""
import sys
import msgspec
from pydrm.admin.requests import bodies
from pydrm.agent.leader import upgrade
from pydrm.engine.disk import data_directory, snapshots
from pydrm.handlers.http_poll import position
from pydrm.manager.lifecycle import kubernetes

class Unprepared(msgspec.Struct):
    number: int

def is_body(one):
    return isinstance(one, msgspec.StructMeta) and one.__module__ == bodies.__name__ and one.__name__[0] != "_"

for struct in [Unprepared] + {" + ".join(DECODED_LATER.values())}:
    calls = []
    sys.setprofile(lambda frame, event, argument: calls.append(frame.f_code.co_name))
    msgspec.json.Decoder(struct)
    sys.setprofile(None)
    if "get_class_annotations" in calls:
        print(struct.__name__)
"""


def passes_a_type(call: ast.Call) -> bool:
    name = ast.unparse(call.func)
    if not name.startswith("msgspec."):
        return False
    if name.endswith((".convert", ".Decoder")):
        return bool(call.args)
    return any(keyword.arg == "type" for keyword in call.keywords)


def test_only_the_listed_files_pass_a_type_to_msgspec_after_their_import():
    sources = {path: path.read_text(encoding="utf-8") for path in PACKAGE.rglob("*.py")}
    found = {
        path.relative_to(PACKAGE).as_posix()
        for path, source in sources.items()
        if "msgspec." in source
        for function in ast.walk(ast.parse(source))
        if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef)
        for call in ast.walk(function)
        if isinstance(call, ast.Call) and passes_a_type(call)
    }

    assert found == DECODED_LATER.keys()


@pytest.mark.costly
def test_their_structs_are_analyzed_at_import_time():
    printed = subprocess.check_output([sys.executable, "-c", PRINT_UNPREPARED], text=True)

    assert printed.split() == ["Unprepared"]
