"""Tables as spreadsheets and pandas save them."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from pydrm import FileSource, InvalidResource
from pydrm.cli.definitions import read_definitions
from pydrm.cli.exits import Failed
from tests.sources.build import detail, ids, manager
from tests.support.waiting import until


def read(directory: Path, data: bytes, encoding: str | None = None) -> list[dict[str, Any]]:
    (path := directory / "feeds.csv").write_bytes(data)
    return [resource.to_dict() for resource in read_definitions(str(path), None, encoding).resources.values()]


@pytest.mark.parametrize(
    ("row", "problem"),
    [
        ("a,3.600,,", "'interval': must be an unambiguous number, such as 3600 or 3.6, not '3.600'"),
        ('a,"1,125",,', "such as 1125 or 1.1250, not '1,125'"),
        ("1.23457E+11,,,", "'id': was rounded to 1.23457E+11"),
        ("1.23456789012346E+018,,,", "'id': was rounded to 1.23456789012346E+018"),
        ("a,,1.2345678901234568e+18,", "'account': was rounded"),
        ('a,,,"1,23E+18"', "'headers.A': was rounded"),
        *[(f"{value},,,", f"'id': is the spreadsheet error {value}") for value in ("#N/A", "#NV", "#REF!", "###")],
        *[(f"a,,{value},", f"'account': is the spreadsheet error {value}") for value in ("#DIV/0!", "Err:502")],
    ],
)
def test_add_rejects_a_damaged_cell(row: str, problem: str, tmp_path: Path) -> None:
    with pytest.raises(Failed, match="line 3: ") as raised:
        read(tmp_path, f"kind,id,interval,account,headers.A\nidle,fine,,,\nidle,{row}\n".encode())

    assert problem in str(raised.value)


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        (",id,kind,n\n0,a,idle,7\n1,,,\n", {"n": 7}),
        ('id,kind,interval,rooms\na,idle,"2,5","2,5"', {"interval": 2.5, "rooms": "2,5"}),
        (
            "id,kind,interval,jitter,version\na,idle,1.1250,0.125,1.125",
            {"interval": 1.125, "jitter": 0.125, "version": 1.125},
        ),
        ('id,kind,a,b,c\na,idle,="#N/A",="1E+10",#HELP!', {"a": "#N/A", "b": "1E+10", "c": "#HELP!"}),
    ],
)
def test_ordinary_table_is_read(text: str, fields: dict[str, Any], tmp_path: Path) -> None:
    assert read(tmp_path, text.encode()) == [{"id": "a", "kind": "idle", **fields}]


def test_id_with_a_hash_gets_a_warning(tmp_path: Path) -> None:
    (path := tmp_path / "feeds.csv").write_text('id,kind\n#general,idle\n="#random",idle\nc#,idle\n')

    found = read_definitions(str(path))

    assert [*found.resources] == ["#general", "#random", "c#"]
    [warning] = found.warnings
    assert "line 2 lists the resource '#general'" in warning


def test_encoding(tmp_path: Path) -> None:
    text = "id,kind\nMüller €,idle\n"

    for saved in ("cp1252", "utf-8-sig", "utf-16"):
        assert read(tmp_path, text.encode(saved), "Windows-1252")[0]["id"] == "Müller €"
    with pytest.raises(Failed, match=r"line 2 is not UTF-8.* `encoding` .*--encoding"):
        read(tmp_path, text.encode("cp1252"))
    assert read(tmp_path, text.encode(), "ascii")[0]["id"] == "Müller €"
    with pytest.raises(Failed, match="line 2 is not UTF-8"):
        read(tmp_path, text.encode("cp1252"), "ascii")
    for name in ("klingon", "zlib", "punycode"):
        with pytest.raises(InvalidResource, match="must be a text encoding"):
            manager().validate(FileSource("feed", path="/feeds.csv", encoding=name))


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    ("row", "problem"),
    [
        ("#N/A,60,1200", "the id in line 2 is the spreadsheet error #N/A"),
        ("1.2E+18,60,1200", "the id in line 2 was rounded"),
        ("a,3.600,1200", "'interval': must be an unambiguous number"),
        ("a,60,1.200", "'limit': must be an unambiguous number"),
        ("a,60,#REF!", "'limit': is the spreadsheet error"),
    ],
)
def test_source_skips_a_damaged_row_and_keeps_its_resource(row: str, problem: str, tmp_path: Path) -> None:
    (path := tmp_path / "feeds.csv").write_text("id,interval,limit\na,60,1200\n")

    async def scenario() -> None:
        async with manager() as drm:
            fields: Any = {"defaults": {"kind": "idle"}, "encoding": "cp1252", "poll": 0.02, "max_shrink": 1}
            await drm.add(FileSource("feed", path=str(path), **fields))
            await until(lambda: ids(drm) == ["a"])
            before = drm.get("a")

            (tmp_path / "new").write_text(f"id,interval,limit\n{row}\n#büro,60,1\n", "cp1252")
            (tmp_path / "new").replace(path)

            await until(lambda: problem in detail(drm) and "line 3 lists the resource '#büro'" in detail(drm))
            assert (sorted(ids(drm)), drm.get("a")) == (["#büro", "a"], before)

    asyncio.run(scenario())


def test_decimal_in_a_custom_column_keeps_its_value_and_gets_a_warning(tmp_path: Path) -> None:
    (path := tmp_path / "feeds.csv").write_text("id,kind,rate\na,idle,1.125\n")

    async def scenario() -> None:
        async with manager() as drm:
            await drm.add(FileSource("feed", path=str(path), poll=0.02))
            await until(lambda: "line 2 has 1.125 in the column 'rate'" in detail(drm))
            assert drm.get("a")["rate"] == 1.125

            path.write_text("id,kind,rate\na,idle,11.375\n")
            await until(lambda: drm.get("a")["rate"] == 11.375)

    asyncio.run(scenario())
