"""`pydrm completion`, in a real bash."""

import json
import os
import shlex
import subprocess
from pathlib import Path

import pytest

from pydrm.cli.exits import Exit
from pydrm.cli.main import main


def completed(script: str, words: list[str], directory: Path) -> set[str]:
    """Return what bash offers for the last of *words*."""
    line = ["pydrm", *words]
    ask = (
        f"COMP_WORDS=({shlex.join(line)}); COMP_CWORD={len(words)}; _shtab_pydrm; printf '%s\\n' \"${{COMPREPLY[@]}}\""
    )
    command = ["bash", "--norc", "-c", f"{script}\n{ask}"]
    run = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=True, env=os.environ)
    return set(run.stdout.split())


@pytest.mark.parametrize(
    ("words", "offered"),
    [
        (["rec"], {"reconnect", "recover"}),
        (["nodes", "re"], {"remove", "replace"}),
        (["webhooks", "failed", "--ad"], {"--admin"}),
        (["resources", "--state", "o"], {"open", "opening"}),
        (["add", "f"], {"feeds.jsonl"}),
        (["certs", "node", "a", "--dir", "c"], {"certs"}),
    ],
)
def test_bash_completes_commands_options_values_and_paths(
    words: list[str], offered: set[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "feeds.jsonl").touch()
    (tmp_path / "certs").mkdir()

    assert main(["completion", "bash"]) == Exit.OK

    assert completed(capsys.readouterr().out, words, tmp_path) == offered


def test_completion_script_differs_by_shell(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", "zsh", "--json"]) == Exit.OK

    response = json.loads(capsys.readouterr().out)
    assert response["shell"] == "zsh"
    assert response["script"].startswith("#compdef pydrm")
