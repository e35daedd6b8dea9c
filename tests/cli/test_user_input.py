"""Mistyped commands: each error names the cause and the remedy."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from pydrm.cli.arguments import COMMANDS
from pydrm.cli.definitions import read_definitions
from pydrm.cli.exits import Exit
from pydrm.cli.main import main
from tests.admin.fake_manager import FakeManager
from tests.cli.served import served


def refused(capsys: pytest.CaptureFixture[str], line: str) -> str:
    """Return the error that `pydrm` prints for the invalid *line*."""
    with pytest.raises(SystemExit) as ended:
        main(line.split())
    assert ended.value.code == Exit.USAGE
    return capsys.readouterr().err


@pytest.mark.parametrize(
    ("line", "way_out"),
    [
        ("node", "did you mean `pydrm nodes`?"),
        ("stauts", "did you mean `pydrm status`?"),
        ("STATUS", "did you mean `pydrm status`?"),
        ("ls", "did you mean `pydrm resources`?"),
        ("publish orders.created {}", "did you mean `pydrm webhooks publish`?"),
        ("set budgets x --connections 5", "did you mean `pydrm budgets set`?"),
        ("resources add feeds.json", "did you mean `pydrm add`?"),
        ("nodes list", "`pydrm nodes` without a subcommand shows the list"),
        ("nodes delete b", "valid commands: add, remove, replace, forget"),
        ("certs shwo ca.pem", "did you mean `pydrm certs show`?"),
        ("frobnicate", "`pydrm --help` lists all"),
    ],
)
def test_mistyped_command_gets_a_suggestion(line: str, way_out: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert way_out in refused(capsys, line)


def test_commands_accept_singular_and_plural(capsys: pytest.CaptureFixture[str]) -> None:
    for command in COMMANDS:
        other = command.removesuffix("s") if command.endswith("s") else f"{command}s"
        assert f"did you mean `pydrm {command}`?" in refused(capsys, other)


def test_help_is_a_command_too(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as ended:
        main(["help", "add"])

    assert ended.value.code == 0
    assert capsys.readouterr().out.startswith("usage: pydrm add")


@pytest.mark.parametrize("command", [["add"], ["apply"], ["check"], ["recover", "--force-new-cluster"], ["snapshot"]])
def test_unset_shell_variable_is_not_accepted_as_a_path(command: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    """`pydrm recover "$DATA"` would take the working directory."""
    with pytest.raises(SystemExit) as ended:
        main([*command, ""])

    assert ended.value.code == Exit.USAGE
    assert "is empty; is a shell variable unset?" in capsys.readouterr().err


READERS = [
    ["add"],
    ["apply"],
    ["check"],
    ["certs", "show"],
    ["wal", "inspect"],
    ["wal", "verify"],
    ["snapshot"],
    ["recover", "--force-new-cluster"],
    ["certs", "init", "--cluster", "orders", "--dir"],
]


@pytest.mark.parametrize("command", READERS, ids=" ".join)
def test_wrong_file_type_is_reported(command: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("cryptography")
    binary = tmp_path / "binary"
    binary.write_bytes(bytes(range(256)))

    assert main([*command, str(binary)]) == Exit.INVALID

    said = capsys.readouterr().err
    assert str(binary) in said
    assert "Errno" not in said
    assert "https://" not in said


def test_empty_input_and_empty_listing_are_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    empty = tmp_path / "feeds.json"
    empty.touch()
    with served(FakeManager()) as url:
        assert main(["add", str(empty), "--admin", url]) == Exit.OK
        assert main(["resources", "list", "--admin", url]) == Exit.OK

    said = capsys.readouterr().err
    assert f"{empty} contains no resources" in said
    assert "no resource matches 'list'; `pydrm resources` lists all" in said


@pytest.mark.parametrize("command", ["status", "resources", "docs cli", "--help"])
@pytest.mark.parametrize(
    "way",
    [
        "{} >&-",
        "{} > /dev/full",
        "{} | head -c 1",
        "{} 2>&- <&-",
        "COLUMNS=10 {}",
        "LC_ALL=C PYTHONIOENCODING=ascii {}",
    ],
)
@pytest.mark.sampled(every=7)
def test_no_terminal_or_locale_setting_causes_a_traceback(command: str, way: str) -> None:
    line = way.format(f"{shlex.quote(sys.executable)} -m pydrm {command}")
    with served(FakeManager()) as url:
        ended = subprocess.run(
            ["bash", "-c", line],
            env={"PYDRM_ADMIN": url, "PATH": "/usr/bin:/bin", "PYTHONPATH": str(Path(__file__).parents[2])},
            capture_output=True,
            text=True,
            timeout=60,
        )

    assert ended.returncode in (Exit.OK, Exit.FAILURE)
    assert "Traceback" not in ended.stdout + ended.stderr


def test_utf_8_file_with_another_encoding_gets_a_warning(tmp_path) -> None:
    path, text = tmp_path / "customers.csv", "id,kind\nMüller,feed\n"

    warnings = []
    for saved_as in ("cp1252", "utf-8"):
        path.write_text(text, encoding=saved_as)
        warnings.append(read_definitions(str(path), encoding="cp1252").warnings)

    assert warnings[0] == [] and "valid UTF-8" in warnings[1][0]
