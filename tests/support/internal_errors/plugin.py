"""
Fails a test during which pydrm has survived a bug, in this process or in a subprocess. `watcher.py` says what counts.

A test that causes such an error on purpose needs the marker `plants_bug`. An error that appears only after its test
has ended fails the whole run under that test's name, and never the test that happens to be running.
"""

import contextlib
import gc
import os
import subprocess
import tempfile
from collections.abc import Iterator
from functools import wraps
from importlib import import_module
from pathlib import Path

import pytest

from tests.support.internal_errors.watcher import Watcher
from tests.support.waiting import collect_garbage

STARTUP = str(Path(__file__).with_name("startup"))
ERRORS_SHOWN = 3


class InternalErrors:
    """The pytest plugin, which tests/conftest.py registers."""

    _from_subprocesses: Path

    def __init__(self) -> None:
        self._watcher = Watcher(self._report)
        self._current: list[str] = []
        self._late: list[str] = []

    @pytest.hookimpl(wrapper=True)
    def pytest_runtestloop(self) -> Iterator[None]:
        with contextlib.suppress(ImportError):
            import_module("uvloop")
        with pytest.MonkeyPatch.context() as patch, tempfile.NamedTemporaryFile(prefix="internal-errors-") as file:
            self._watcher.install(patch.setattr)
            patch.setattr(subprocess.Popen, "__init__", _with_watcher(subprocess.Popen.__init__, file.name))
            self._from_subprocesses = Path(file.name)
            result = yield
            gc.unfreeze()  # tests/conftest.py freezes objects, which may have become garbage since
            collect_garbage()
            self._late += _take(self._from_subprocesses)
        return result

    @pytest.fixture(autouse=True)
    def _internal_errors(self, request: pytest.FixtureRequest) -> Iterator[None]:
        self._watcher.test = request.node
        yield
        self._watcher.test = None
        errors, self._current = [*self._current, *_take(self._from_subprocesses)], []
        if errors and not request.node.get_closest_marker("plants_bug"):
            shown = list(dict.fromkeys(errors))[:ERRORS_SHOWN]
            pytest.fail("\n".join(["an internal error; see tests/support/internal_errors", *shown]), pytrace=False)

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node) -> None:
        self._late += getattr(node, "workeroutput", {}).get("internal_errors", [])

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if hasattr(session.config, "workeroutput"):
            session.config.workeroutput["internal_errors"] = self._late
        elif self._late:
            session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter) -> None:
        for error in dict.fromkeys(self._late):
            terminalreporter.section("an internal error fails this run", red=True)
            terminalreporter.line(error)

    def _report(self, error: str, test: pytest.Item | None) -> None:
        if test is None:
            self._late.append(f"between tests: {error}")
        elif test is self._watcher.test:
            self._current.append(error)
        elif not test.get_closest_marker("plants_bug"):
            self._late.append(f"left by {test.nodeid}: {error}")


def _with_watcher(start, report: str):
    """Wrap the constructor of `Popen`. Setting variables isn't enough, because many tests pass their own."""

    @wraps(start)
    def start_with_watcher(*arguments, env=None, **options):
        env = dict(os.environ if env is None else env, INTERNAL_ERRORS=report)
        env["PYTHONPATH"] = os.pathsep.join(filter(None, [STARTUP, env.get("PYTHONPATH")]))
        start(*arguments, env=env, **options)

    return start_with_watcher


def _take(report: Path) -> list[str]:
    if not report.stat().st_size:
        return []
    text = report.read_text()
    os.truncate(report, 0)
    return text.split("\0")[:-1]
