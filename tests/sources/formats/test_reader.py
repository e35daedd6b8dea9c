"""`pydrm add` and file sources read the same formats, and reject a file that they could misread."""

import asyncio
import json
from pathlib import Path
from typing import Any

import pytest

from pydrm import Resource
from pydrm.cli.definitions import read_definitions, send_definitions
from pydrm.cli.exits import Failed
from pydrm.sources.formats.reader import read_list
from tests.sources.build import detail, ids, manager
from tests.support.growth import is_linear
from tests.support.waiting import until

pytest.importorskip("yaml", reason="PyYAML is not installed (pip install 'pydrm[yaml]')")

# The kind "idle" accepts only a string as its color.
ENTRIES = [
    {"id": "007", "kind": "idle", "weight": 2, "color": "123", "rate": 2.5},
    {"id": "é", "kind": "idle", "overlap": True, "color": "4.50", "headers": {"A": "1"}},
]
FILES = {
    "json": json.dumps({"data": ENTRIES}),
    "jsonl": "\n".join(map(json.dumps, ENTRIES)),
    "yaml": "- {id: 007, kind: idle, weight: 2, color: 123, rate: 2.5}\n"
    "- {id: é, kind: idle, overlap: true, color: 4.50, headers: {A: '1'}}",
    "toml": '[[data]]\nid = "007"\nkind = "idle"\nweight = 2\ncolor = "123"\nrate = 2.5\n'
    '[[data]]\nid = "é"\nkind = "idle"\noverlap = true\ncolor = "4.50"\nheaders = {A = "1"}',
    "csv": "\ufeffOur feeds, by desk;;\r\n\r\nID;Kind;Weight;overlap;color;rate;Headers.A;\r\n007;idle;2;;123;2,5;;\r\n"
    ";;;;;;;\r\né; idle;;TRUE;4.50;;1;\r\n",
}


def added(path: Path) -> list[dict[str, Any]]:
    """Return what `pydrm add` sends last to a node that validates it."""
    drm, sent = manager(), []

    def add(resources: Any, on_progress: object) -> None:
        sent[:] = resources
        for resource in sent:
            drm.validate(resource)

    send_definitions(read_definitions(str(path)), add)
    return [resource.to_dict() for resource in sent]


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize("format", FILES)
def test_add_and_a_source_read_the_same_resources_in_each_format(format: str, tmp_path: Path) -> None:
    path = tmp_path / f"feeds.{format}"
    path.write_bytes(FILES[format].encode())

    async def held() -> list[dict[str, Any]]:
        async with manager() as drm:
            await drm.add(Resource("feed", kind="source.file", path=str(path)))
            await until(lambda: len(ids(drm)) == 2)
            return [drm.get(id).to_dict() for id in ids(drm)]

    assert added(path) == asyncio.run(held()) == ENTRIES


@pytest.mark.parametrize("name", ["feeds.csv", "feeds.toml", "feeds.txt"])
def test_add_reads_json_under_any_name(name: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(json.dumps(ENTRIES))

    assert added(tmp_path / name) == ENTRIES


@pytest.mark.parametrize(
    ("name", "text", "problem"),
    [
        ("a.csv", "id,kind,url,interval\na,http_poll,http://h/,5\nb,http_poll,http://h/,-5", "line 3: .* not -5$"),
        ("a.csv", "id;kind;url;interval\na;http_poll;http://h/;1.500", "line 2: .* not '1.500'"),
        ("a.yaml", "- {id: a, kind: idle}\n- id: b", "line 2: resource 'b', field 'kind': is missing"),
        ("a.txt", "id,kind\na,idle", "for YAML, TOML or CSV, use --format"),
        ("a.xlsx", "PK", "export the sheet as CSV"),
        ("a.toml", "[[pydrm.resources]]\nid = 'a'", "use `pydrm apply`"),
        ("a.toml", "[[a]]\nid = 'a'\n[[b]]\nid = 'b'", "several lists"),
    ],
)
def test_add_names_the_line_and_the_cause(name: str, text: str, problem: str, tmp_path: Path) -> None:
    (tmp_path / name).write_text(text)

    with pytest.raises(Failed, match=problem):
        added(tmp_path / name)


@pytest.mark.parametrize(
    ("format", "text", "problem"),
    [
        ("yaml", "- id: eth\n  a: 1\n  id: sol\n", "line 3 repeats the key 'id' of line 1; is the \"-\""),
        ("yaml", "data: [{id: a}]\ndata: [{id: b}]", "line 2 repeats the key 'data' of line 1"),
        ("yaml", "- <<: {a: 1, a: 2}", "line 1 repeats the key 'a'"),
        ("yaml", f"- &a {'x' * 60_000}\n" + "- *a\n" * 5000, "its aliases expand to too much text"),
        ("yaml", "- 1" + ":1" * 5000, "the number on line 1 is too long"),
        ("json", '{"data": [{"id": "}"},\n{"id": "a", "b": {"id": 1},\n"\\u0069d": "b"}]}', "line 3 .* 'id' of line 2"),
        ("json", '{"data": []}\n{"data": []}', 'line 2 .* is the format "jsonl"'),
        ("jsonl", '{"id": "a"}\n{"id": "b", "id": "c"}', "line 2 repeats the key 'id'"),
        ("csv", "name,url\na,b", "no CSV header"),
        ("csv", "id;a,id\n", "has the delimiters"),
        ("csv", "id,url,URL\n", "line 1, the CSV header, has the column 'url' twice"),
        ("csv", "id,headers,headers.A\n", "has the column 'headers' twice"),
        ("csv", "id,url\n\na,ws://h/?s=a,b\n", "line 3 .* more cells"),
        ("csv", 'id,url\na,"b\nc"\nTotal: 1\n', "line 4 .* 1 of 2 cells"),
        ("csv", "id,weight\na,1\nTotal,1\n", "line 3 .* looks like totals"),
        ("csv", "id,,url\na,b,c\n", "line 2 .* column 2 has a value, but no name"),
        ("csv", 'id,url\na,"b\nc,d\n', "line 2 is not valid CSV"),
        ("csv", ",id\nskip,a\n", "line 2 .* column 1 has a value, but no name"),
    ],
    ids=lambda value: value[:30],
)
def test_an_ambiguous_file_is_rejected(format: str, text: str, problem: str) -> None:
    with pytest.raises(ValueError, match=problem):
        read_list(text.encode(), format, ["data"])


@pytest.mark.parametrize(
    ("format", "text", "entries"),
    [
        ("yaml", "- &a {id: a}\n- &b {<<: *a, id: b}\n- {<<: *b, id: c}", [{"id": "a"}, {"id": "b"}, {"id": "c"}]),
        ("yaml", "- {id: a, id: a}", [{"id": "a"}]),
        ("json", '[{"id": "a", "id": "a"}]', [{"id": "a"}]),
        ("csv", 'sep=|\nid|a|b|c\n1|012|="7"|{env:A}', [{"id": "1", "a": "012", "b": "7", "c": "{env:A}"}]),
        ("csv", 'id,a,b\nx,"[1, {""b"": 2}]","1,5"\nid,a,b\n', [{"id": "x", "a": [1, {"b": 2}], "b": "1,5"}]),
        ("tsv", "id\ta\tb\nx\t\t1234567890123456789", [{"id": "x", "b": "1234567890123456789"}]),
    ],
)
def test_an_unambiguous_file_is_read(format: str, text: str, entries: list[Any]) -> None:
    assert read_list(text.encode(), format, ["data"]).entries == entries


@pytest.mark.costly
@pytest.mark.parametrize(
    ("format", "start", "piece", "end"),
    [("csv", "id", ",c#", "\n"), ("csv", "id,a\n", "#,{\n", ""), ("json", "[{", '"#": {},', '"0": 1}]')],
)
def test_reading_takes_linear_time(format: str, start: str, piece: str, end: str) -> None:
    def make(size: int) -> bytes:
        return (start + "".join(piece.replace("#", str(number)) for number in range(size)) + end).encode()

    assert is_linear(lambda data: read_list(data, format), make)


def test_a_response_that_repeats_an_id_is_not_used_but_other_keys_may_repeat() -> None:
    bodies = [b'[{"id": "a", "kind": "idle", "note": 1, "note": 2}]']

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(bodies[-1]), bodies[-1]))
        writer.close()

    async def scenario() -> None:
        async with await asyncio.start_server(respond, "127.0.0.1", 0) as server, manager() as drm:
            url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
            await drm.add(Resource("feed", kind="source.http", url=url, poll=0.05, max_shrink=1))
            await until(lambda: ids(drm) == ["a"])

            bodies.append(b'[{"id": "a", "kind": "idle",\n"id": "b"}]')

            await until(lambda: "line 2 repeats the key 'id' of line 1" in detail(drm))
            assert ids(drm) == ["a"]

    asyncio.run(scenario())


@pytest.mark.parametrize("line", ["{key} = 1", "[{key}]", "[[{key}]]", "x = {{{key} = 1}}"])
@pytest.mark.parametrize("part", ["a.", '"=" . ', "'#'."])
def test_a_long_dotted_key_in_toml_is_rejected_before_it_is_parsed(line: str, part: str) -> None:
    text = 'a = """\n\\"""""\n' + line.format(key=part * 100_000 + "z")

    with pytest.raises(ValueError, match="line 3 has a dotted key with more than 64 parts"):
        read_list(text.encode(), "toml")


def test_dots_in_toml_values_and_comments_are_not_limited() -> None:
    dots = "a." * 100
    values = [f'"\\"{dots}"', f"'{dots}'", f'"""\n"{dots}\n"""', f"'''\n'{dots}'''", *["1.5"] * 100]

    [entry] = read_list(f"# {dots}\nid = 'r'\nx.y = [{', '.join(values)}]".encode(), "toml").entries

    assert len(entry["x"]["y"]) == len(values)
