"""Only custom kinds can make the process exit at lease expiry, as docs/limits.md says."""

import re
from pathlib import Path

from pydrm import Hold, ResourceManager
from pydrm.agent.handles.interface.kind import is_guarded

LIMITS = Path(__file__).parents[2] / "docs" / "limits.md"


async def handler(hold: Hold) -> None:
    """Hold nothing."""


class Lists:
    """A source that lists nothing."""

    async def fetch_resources(self) -> list[dict[str, object]]:
        return []


def test_built_in_kinds_are_guarded_and_custom_kinds_must_opt_in():
    manager = ResourceManager(cluster="orders", node="a")
    built_in = set(manager._kinds)
    manager.handler("free", handler)
    manager.handler("guarded", handler, guarded=True)
    manager.source("lists", Lists)

    cut = {name for name in manager._kinds if is_guarded(manager._kinds.here(name, "a"))}

    assert cut == built_in | {"guarded", "source.lists"}
    assert cut < set(manager._kinds)


def test_the_table_names_all_kinds_of_pydrm():
    [row] = re.findall(r"^\| (`websocket`.*?) \|", LIMITS.read_text(), re.MULTILINE)

    named = {f"source.{name}" if name in ("http", "file") else name for name in re.findall("`(.*?)`", row)}

    assert named == set(ResourceManager(cluster="orders", node="a")._kinds)
