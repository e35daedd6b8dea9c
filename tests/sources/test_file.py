"""The file source: the cluster has the resources in the file, and a file that cannot be read changes nothing."""

import asyncio
import json
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from pydrm import Hold, Permanent, Resource
from pydrm.agent.handles.interface.hold import context_of
from pydrm.agent.handles.interface.secret_policy import SecretPolicy
from pydrm.core.state.records.assignments import Condition
from pydrm.handlers.custom import FunctionKind
from pydrm.sources.file import FileOrigin
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held
from tests.sources.build import detail, entry, ids, manager, run_scenario, state
from tests.support.waiting import until


def source(path: Path, **fields: Any) -> Resource:
    return Resource("feed", kind="source.file", path=str(path), **{"poll": 0.05, **fields})


def put(path: Path, content: Any) -> None:
    """Replace the file atomically, as editors and deployments do."""
    temporary = path.with_suffix(".new")
    temporary.write_text(content if isinstance(content, str) else json.dumps(content))
    temporary.replace(path)


TOML = """
[[data]]
id = "r1"
kind = "idle"

[[data]]
id = "r2"
kind = "idle"
color = "red"
"""

YAML = """
data:
  - {id: r1, kind: idle}
  - {id: r2, kind: idle, color: red}
"""


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    ("name", "content", "fields"),
    [
        ("list.json", {"data": [entry("r1"), entry("r2", color="red")]}, {}),
        ("list.json", [entry("r1"), entry("r2", color="red")], {}),
        ("list.toml", TOML, {}),
        ("list.yaml", YAML, {}),
        ("list.yml", YAML, {}),
        ("list.txt", TOML, {"format": "toml"}),
        ("list.json", {"a": {"b": [entry("r1"), entry("r2", color="red")]}}, {"list": "a.b"}),
    ],
)
def test_json_toml_and_yaml_are_read(tmp_path: Path, name: str, content: Any, fields: dict[str, Any]) -> None:
    """The name of the file decides the format, unless `format` is set."""
    if name.endswith(("yaml", "yml")):
        pytest.importorskip("yaml", reason="PyYAML is not installed (pip install 'pydrm[yaml]')")

    async def scenario() -> None:
        put(tmp_path / name, content)
        async with manager() as drm:
            await drm.add(source(tmp_path / name, **fields))

            await until(lambda: ids(drm) == ["r1", "r2"])
            await until(lambda: state(drm) == "open")
            assert (drm.get("r2") or {})["color"] == "red"

    run_scenario(scenario)


def test_a_file_that_changes_is_read_again(tmp_path: Path) -> None:
    """Whether it is replaced or written in place."""

    async def scenario() -> None:
        path = tmp_path / "list.json"
        put(path, {"data": [entry("r1"), entry("r2")]})
        async with manager() as drm:
            await drm.add(source(path))
            await until(lambda: ids(drm) == ["r1", "r2"])

            put(path, {"data": [entry("r2"), entry("r3")]})
            await until(lambda: ids(drm) == ["r2", "r3"])
            path.write_text(json.dumps({"data": [entry("r3"), entry("r4")]}))
            await until(lambda: ids(drm) == ["r3", "r4"])

    run_scenario(scenario)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("content", ['{"data": [', "", "[]", "7"])
def test_a_file_that_is_half_written_or_empty_changes_nothing(tmp_path: Path, content: str) -> None:
    """The source shows the reason, and uses the next valid file."""

    async def scenario() -> None:
        path = tmp_path / "list.json"
        put(path, {"data": [entry("r1")]})
        async with manager() as drm:
            await drm.add(source(path))
            await until(lambda: state(drm) == "open")

            put(path, content)
            await until(lambda: state(drm) == "retrying")
            assert ids(drm) == ["r1"]
            put(path, {"data": [entry("r1"), entry("r2")]})

            await until(lambda: ids(drm) == ["r1", "r2"])

    run_scenario(scenario)


def test_a_file_that_is_gone_changes_nothing(tmp_path: Path) -> None:
    async def scenario() -> None:
        path = tmp_path / "list.json"
        put(path, {"data": [entry("r1")]})
        async with manager() as drm:
            await drm.add(source(path))
            await until(lambda: state(drm) == "open")
            # It is looked at some times before it goes, as it would be.
            await asyncio.sleep(0.2)

            path.unlink()
            await until(lambda: "cannot be read: No such file or directory" in detail(drm))
            assert ids(drm) == ["r1"]
            put(path, {"data": [entry("r2"), entry("r1")]})

            await until(lambda: ids(drm) == ["r1", "r2"])
            await until(lambda: state(drm) == "open")

    run_scenario(scenario)


def test_deleted_file_is_noticed_on_the_second_check(tmp_path: Path) -> None:
    """At the first check it may be in the middle of being replaced."""
    path = tmp_path / "list.json"
    put(path, [])
    looks: list[bool] = []

    class Clock(SystemClock):
        async def sleep(self, seconds: float) -> None:
            if len(looks) == 1:
                path.unlink()
            looks.append(path.exists())
            assert len(looks) < 10, "it is not noticed"

    async def scenario() -> None:
        async def fetch_and_wait(hold: Hold) -> None:
            fetcher = FileOrigin(Clock(), SecretPolicy()).fetcher(context_of(hold))
            await fetcher.fetch({})
            hold.ready()
            await fetcher.wait(1.0)
            raise Permanent("it is gone")

        held = Held(FunctionKind(fetch_and_wait), source(path))
        await until(lambda: held.conditions == [Condition.OPEN, Condition.FAILED])
        assert held.told[-1][1] == "it is gone"
        await held.release()

    run_scenario(scenario)
    assert looks == [True, False, False]


def test_without_its_package_yaml_says_what_to_install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "yaml", None)

    async def scenario() -> None:
        put(tmp_path / "list.yaml", YAML)
        async with manager() as drm:
            await drm.add(source(tmp_path / "list.yaml"))

            await until(lambda: "pip install 'pydrm[yaml]'" in detail(drm))

    run_scenario(scenario)


def test_a_pipe_is_refused_and_does_not_block(tmp_path: Path) -> None:
    """Opening a pipe would block a thread, which cannot be stopped, until another process writes to it."""

    async def scenario() -> None:
        path = tmp_path / "list.json"
        os.mkfifo(path)
        async with manager() as drm:
            await drm.add(source(path))
            await until(lambda: f"{path} cannot be read: it is not a regular file" in detail(drm))

            path.unlink()
            put(path, {"data": [entry("r1")]})
            await until(lambda: ids(drm) == ["r1"])

    run_scenario(scenario)


def test_invalid_yaml_tag_changes_nothing(tmp_path: Path) -> None:
    pytest.importorskip("yaml", reason="PyYAML is not installed (pip install 'pydrm[yaml]')")

    async def scenario() -> None:
        put(tmp_path / "list.yaml", "data: !!int ''")
        async with manager() as drm:
            await drm.add(source(tmp_path / "list.yaml"))

            await until(lambda: "list.yaml cannot be parsed: string index out of range" in detail(drm))

    run_scenario(scenario)


HALVES = "".join(f"- &a{n} [*a{n - 1}, *a{n - 1}]\n" for n in range(1, 60))
CIRCLE = "- &r1 {id: r1, kind: idle, itself: *r1}\n"


@pytest.mark.parametrize("content", ["- &a0 [x]\n" + HALVES, CIRCLE], ids=["a power of two", "a circle"])
def test_yaml_aliases_that_unfold_to_too_many_values_change_nothing(tmp_path: Path, content: str) -> None:
    """Expanding them would block the loop, and then the next holder's."""
    pytest.importorskip("yaml", reason="PyYAML is not installed (pip install 'pydrm[yaml]')")

    async def scenario() -> None:
        put(tmp_path / "list.yaml", content)
        async with manager() as drm:
            await drm.add(source(tmp_path / "list.yaml"))
            await until(lambda: "its aliases expand to too many values" in detail(drm))

            put(tmp_path / "list.yaml", "- &a {id: r1, kind: idle}\n- {<<: *a, id: r2}\n")
            await until(lambda: ids(drm) == ["r1", "r2"])

    run_scenario(scenario)
