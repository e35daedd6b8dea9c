"""
Files as editors, spreadsheets, shells and word processors save them again.

Each gives the result of the clean file, or a message that names the cause.
"""

import json
from collections.abc import Callable
from pathlib import Path

import attrs
import pytest

from pydrm.cli.definitions import read_definitions
from pydrm.cli.exits import Failed
from pydrm.config.config import Config
from pydrm.errors import ConfigurationError
from pydrm.sources.formats.reader import read_list

CONFIG = """\
# node a of the desk
[pydrm]
cluster = "orders"
node = "a"
data_dir = "/var/größe a"
lease_ttl = 2.5

[pydrm.budgets."api.example.com"]
connections = 50

[[pydrm.resources]]
id = "café-zürich"
kind = "websocket"
url = "wss://stream.example.com/{id}"
note = "opened 2024-03-05"
"""

FEEDS = [
    {"id": "café-zürich", "kind": "websocket", "url": "wss://a.example.com/{id}?sym=BTC%2FEUR", "weight": 2},
    {"id": "東京-株", "kind": "websocket", "url": "wss://b.example.com/", "subscribe": {"name": "Żółć & Söhne"}},
    {"id": "👩‍🔧", "kind": "http_poll", "url": "https://c.example.com/", "interval": 2.5, "account": "00123"},
]

YAML = """\
# feeds of the desk
data:
  - id: café-zürich
    account: "00123"
    weight: 2
  - id: 東京-株
    active: true
"""


def config(path: Path) -> object:
    read = Config.load(path, {})
    # Compared without the path of the file.
    return {name: value for name, value in attrs.asdict(read, recurse=False).items() if "path" not in name}


def feeds(path: Path) -> object:
    return [resource.to_dict() for resource in read_definitions(str(path)).resources.values()]


def entries(path: Path) -> object:
    """Read the list of a source as its holder does."""
    return read_list(path.read_bytes(), path.suffix[1:], ["data"]).entries


Reader = Callable[[Path], object]

SAMPLES: dict[str, tuple[Reader, str]] = {
    "node.toml": (config, CONFIG),
    "feeds.json": (feeds, json.dumps(FEEDS, indent=2, ensure_ascii=False) + "\n"),
    "feeds.jsonl": (feeds, "".join(json.dumps(feed, ensure_ascii=False) + "\n" for feed in FEEDS)),
    "list.json": (entries, json.dumps({"data": FEEDS}, indent=2, ensure_ascii=False) + "\n"),
    "list.toml": (entries, CONFIG[CONFIG.index("[[pydrm") :].replace("pydrm.resources", "data")),
    "list.yaml": (entries, YAML),
    "list.csv": (entries, 'id;weight;note\ncafé-zürich;2;"a; b"\n00123;;\n'),
}

SAVED: dict[str, Callable[[str], bytes]] = {
    "with a mark": lambda text: text.encode("utf-8-sig"),
    "by PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "in big-endian UTF-16": lambda text: b"\xfe\xff" + text.encode("utf-16-be"),
    "on Windows": lambda text: text.replace("\n", "\r\n").encode(),
    "on an old Mac": lambda text: text.replace("\n", "\r").encode(),
    "with mixed line ends": lambda text: text.replace("\n", "\r\n", 3).encode(),
    "without a last line end": lambda text: text.rstrip("\n").encode(),
    "with blank lines at the end": lambda text: f"{text}\n\n".encode(),
    "with spaces at the end of lines": lambda text: text.replace("\n", "  \n").encode(),
}


def read(name: str, data: bytes, directory: Path) -> object:
    if name.endswith("yaml"):
        pytest.importorskip("yaml", reason="PyYAML is not installed (pip install 'pydrm[yaml]')")
    path = directory / name
    path.write_bytes(data)
    return SAMPLES[name][0](path)


@pytest.mark.parametrize("name", SAMPLES)
@pytest.mark.parametrize("saved", SAVED)
def test_resaved_file_has_the_same_content(name: str, saved: str, tmp_path: Path) -> None:
    text = SAMPLES[name][1]

    assert read(name, SAVED[saved](text), tmp_path) == read(name, text.encode(), tmp_path)


@pytest.mark.parametrize(
    "text",
    [
        json.dumps(FEEDS),
        json.dumps(FEEDS, ensure_ascii=False, separators=(",", ":")),
        json.dumps(FEEDS, indent="\t"),
        json.dumps([dict(reversed(feed.items())) for feed in FEEDS]),
        "\n".join(json.dumps(feed, indent=2) for feed in FEEDS),
        json.dumps(FEEDS).replace('"weight": 2', '"weight": 2.0'),
    ],
    ids=["escaped", "minified", "with tabs", "in another order", "as jq prints it", "with whole numbers as 2.0"],
)
def test_other_spellings_of_the_same_resources_are_the_same(text: str, tmp_path: Path) -> None:
    assert read("feeds.json", text.encode(), tmp_path) == FEEDS


def in_a_fence(text: str) -> str:
    return f"```\n{text}```\n"


@pytest.mark.parametrize(
    ("name", "change", "cause"),
    [
        ("node.toml", in_a_fence, "line 1, column 1): the line is a Markdown code fence"),
        ("node.toml", lambda text: text.replace("node = ", "node =\u00a0"), "no-break space"),
        ("node.toml", lambda text: text.replace('"orders"', "“orders”"), "curly quotes"),
        ("node.toml", lambda text: "", "has no settings: they belong under [pydrm]"),
        ("feeds.json", in_a_fence, "line 1 is not valid JSON: the line is a Markdown code fence"),
        ("feeds.json", lambda text: f"// of the desk\n{text}", "line 1 is not valid JSON: JSON has no comments"),
        ("feeds.json", lambda text: text.replace('"id"', "“id”", 1), "line 3 is not valid JSON: it has curly quotes"),
        (
            "feeds.jsonl",
            lambda text: text.replace("}\n", ",}\n", 1),
            "line 1 is not valid JSON: trailing comma before }",
        ),
        ("list.json", in_a_fence, "line 1 is not valid JSON: the line is a Markdown code fence"),
        (
            "list.json",
            lambda text: text.replace(": 2\n", ": 2,\n"),
            "line 8 is not valid JSON: trailing comma before }",
        ),
        ("list.yaml", lambda text: text.replace("id: ", "id:\u00a0", 1), "the line before has a no-break space"),
        ("list.json", lambda text: "\n", "it is empty"),
        (
            "list.toml",
            lambda text: text.replace("kind = ", "kind =\u00a0"),
            "column 7): it has a no-break space",
        ),
        (
            "list.yaml",
            lambda text: text.replace("    weight", "\tweight"),
            "it is indented with a tab, but YAML requires",
        ),
    ],
)
def test_a_file_that_cannot_be_read_is_refused_with_the_line_and_the_cause(
    name: str, change: Callable[[str], str], cause: str, tmp_path: Path
) -> None:
    with pytest.raises((ConfigurationError, Failed, ValueError)) as refused:
        read(name, change(SAMPLES[name][1]).encode(), tmp_path)

    assert cause in str(refused.value)


@pytest.mark.parametrize("name", ["node.toml", "feeds.json"])
def test_legacy_code_page_is_rejected_with_a_remedy(name: str, tmp_path: Path) -> None:
    with pytest.raises((ConfigurationError, Failed), match="is not UTF-8, so save it as UTF-8"):
        read(name, SAMPLES[name][1].encode("cp1252", "replace"), tmp_path)
