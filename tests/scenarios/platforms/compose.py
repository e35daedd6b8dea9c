"""A Compose example in a copy of the repository, as a user has it."""

import contextlib
import secrets
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.scenarios.deploy_files.printed import CHECKOUT, header_commands
from tests.scenarios.platforms.docker import Engine
from tests.scenarios.platforms.feeds import Feeds, with_feeds

__all__ = ["Example"]


class Example:
    """
    Attributes:
        directory: The root of the copy, where the printed commands run.
        feeds: What the example's own third party has logged since it last started.
    """

    def __init__(self, engine: Engine, directory: Path, file: str) -> None:
        self.directory = directory
        self.feeds = Feeds(self._third_party_log, lambda: self.compose("logs --tail 20"))
        self._engine = engine
        self._file = f"examples/deploy/{file}"
        # A contributor may be running the example under its own name.
        self._project = f"pydrm-test-{secrets.token_hex(3)}"
        ignored = shutil.ignore_patterns(".*", "__pycache__", "tests", "benchmarks", "build", "var")
        shutil.copytree(CHECKOUT, directory, ignore=ignored)
        (directory / self._file).write_text(with_feeds((directory / self._file).read_text()))

    def close(self) -> None:
        self.run(f"docker compose -f {self._file} down --timeout 0 --volumes --rmi local", check=False)

    def printed(self, containing: str) -> str:
        """Return the block of commands in the file's header that has this text."""
        [block] = [block for block in header_commands(self.directory / self._file) if containing in block]
        return block

    def run(self, script: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a script in a new shell."""
        return self._engine.run(script, cwd=self.directory, check=check, COMPOSE_PROJECT_NAME=self._project)

    def compose(self, arguments: str) -> str:
        return self.run(f"docker compose -f {self._file} {arguments}").stdout

    def nodes(self) -> list[str]:
        """Return the ids of the nodes' containers, including stopped ones."""
        rows = map(str.split, self.compose("ps --all --format '{{.ID}} {{.Service}}'").splitlines())
        return sorted(id for id, service in rows if service != "feed")

    def edit(self, file: str, old: str, new: str) -> None:
        path = self.directory / "examples/deploy" / file
        assert old in path.read_text()
        path.write_text(path.read_text().replace(old, new))

    @contextlib.contextmanager
    def broken_release(self) -> Iterator[None]:
        self.edit("callbacks.py", "from pydrm import", "from misspelled import")
        try:
            yield
        finally:
            self.edit("callbacks.py", "from misspelled import", "from pydrm import")

    def _third_party_log(self) -> str:
        # It prints its port whenever it starts, and then numbers its connections from the beginning.
        return f"\n{self.compose('logs --no-log-prefix feed')}".rpartition("\n9000\n")[2]
