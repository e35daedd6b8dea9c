"""
Lists the changed conditions that no test depends on.

    python tests/support/mutate.py COMMIT [--only PATH ...] [--tests PATH ...] [--slow] [--budget SECONDS]

A mutant makes one condition that has changed since COMMIT, or one operand of it, always true or always false. It
survives if the tests still pass. Add a test wherever a survivor could lose data or break a guarantee.

A scratch copy of the source gets a switch for each mutant, and is imported once. A first run of the tests records where
each mutant would change a result. Each mutant then gets only those tests, the nearest first, in a fork, until the
budget is used up.

A mutant may disable the address guard, and a test of that guard would then really connect. So this program first moves
into a network namespace that has nothing but loopback, and exits if it cannot.
"""

# ruff: noqa: T201 (a command-line program)

import argparse
import ast
import ctypes
import fcntl
import importlib
import json
import os
import re
import resource
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

ROOT = Path(__file__).resolve().parents[2]
# These tests run pydrm in other processes, where no mutant is active.
IGNORED = (
    "tests/scenarios/acceptance",
    "tests/scenarios/docs",
    "tests/scenarios/kubernetes",
    "tests/scenarios/platforms",
    "tests/scenarios/sdks",
)
FIRST_RUN_TIMEOUT_S = 120
WAITING_COST = 0.05  # in the budget, relative to computing
MEMORY_BYTES_MAX = 3 << 30  # a mutant may allocate in an endless loop

CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
SIOCSIFFLAGS, IFF_UP = 0x8914, 1

SWITCH = """
active = None
reached = set()

def switch(mutant, forced, value):
    if bool(value) is forced:
        return value
    reached.add(mutant)
    return forced if mutant == active else value
"""


class Mutant(NamedTuple):
    path: str
    line: int
    function: str
    condition: str
    forced: bool

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.function}: `{self.condition}` is always {self.forced}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", help="usually that of the last release")
    parser.add_argument(
        "--only", nargs="+", default=["pydrm"], metavar="PATH", help="in this order; by default, every changed file"
    )
    parser.add_argument("--tests", nargs="+", default=["tests"], metavar="PATH")
    parser.add_argument("--slow", action="store_true", help="also use the tests that are marked slow")
    parser.add_argument("--budget", type=float, default=2.0, metavar="SECONDS", help="of CPU time for each mutant")
    options = parser.parse_args()
    leave_the_network()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    changed = {path: lines for one in options.only for path, lines in changed_lines(options.commit, one).items()}
    with tempfile.TemporaryDirectory(prefix="pydrm-mutate-") as name:
        scratch = Path(name)
        mutants = make_copy(scratch, changed)
        os.chdir(scratch)
        sys.path[0] = os.environ["PYTHONPATH"] = name
        arguments = ["-qs", "--assert=plain", "--tb=no", "-p", "no:timeout", "-o", "addopts=--import-mode=importlib"]
        arguments += ["--disable-warnings", f"--basetemp={scratch / 'tmp'}", "-m", "" if options.slow else "not slow"]
        arguments += [f"--ignore={folder}" for folder in IGNORED]
        return pytest.main([*arguments, *options.tests], plugins=[Runner(mutants, options.budget)])


def leave_the_network() -> None:
    """Move this process into a new network namespace, unless it has only loopback already. Exit if that fails."""
    if [name for _, name in socket.if_nameindex()] == ["lo"]:
        return
    user, group = os.geteuid(), os.getegid()
    if sys.platform != "linux" or ctypes.CDLL(None).unshare(CLONE_NEWNET | (CLONE_NEWUSER if user else 0)) != 0:
        sys.exit("cannot create a network namespace; run this on Linux as root, or in `docker run --network none`")
    if user:
        for name, text in {"setgroups": "deny", "uid_map": f"{user} {user} 1", "gid_map": f"{group} {group} 1"}.items():
            Path("/proc/self", name).write_text(text)
    with socket.socket() as sock:
        fcntl.ioctl(sock, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))


# --- making mutants --------------------------------------------------------------------------------------------------


def git(*arguments: str) -> str:
    return subprocess.run(["git", *arguments], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def changed_lines(commit: str, folder: str) -> dict[str, set[int]]:
    changed: dict[str, set[int]] = {}
    for line in git("diff", "--unified=0", "--no-prefix", "--no-color", commit, "--", folder).splitlines():
        if line.startswith("+++ "):
            lines = changed[line[4:]] = set()
        elif hunk := re.match(r"@@ \S+ \+(\d+)(?:,(\d+))? @@", line):
            lines.update(range(int(hunk[1]), int(hunk[1]) + int(hunk[2] or 1)))
    return {path: lines for path, lines in changed.items() if path.endswith(".py")}


def make_copy(scratch: Path, changed: dict[str, set[int]]) -> list[Mutant]:
    for folder in ("pydrm", "tests", "benchmarks", "examples", "docs"):
        shutil.copytree(ROOT / folder, scratch / folder, ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("setup.cfg", "tox.ini", "README.md", "CHANGELOG.md", "CONTRIBUTING.md"):
        shutil.copy(ROOT / name, scratch)
    (scratch / "mutation_switch.py").write_text(SWITCH)
    mutants: list[Mutant] = []
    for path, lines in changed.items():
        (scratch / path).write_text(with_switches(path, (scratch / path).read_text(), lines, mutants))
    return mutants


def with_switches(path: str, source: str, lines: Collection[int], mutants: list[Mutant]) -> str:
    """Return *source* with a switch for each mutant in *lines*, and append those to *mutants*."""
    tree = ast.parse(source)
    switches: dict[ast.AST, list[int]] = defaultdict(list)
    for function, condition in conditions(tree):
        for node, forced in mutations(condition, {True, False}):
            if any(line in lines for line in range(node.lineno, node.end_lineno + 1)):
                switches[node].append(len(mutants))
                mutants.append(Mutant(path, node.lineno, function, ast.unparse(node), forced))

    class Wrap(ast.NodeTransformer):
        def visit(self, node: ast.AST) -> ast.AST:
            wrapped = self.generic_visit(node)
            for number in switches.get(node, ()):
                arguments = [ast.Constant(number), ast.Constant(mutants[number].forced), wrapped]
                wrapped = ast.Call(ast.Name("_switch"), arguments, [])
            return wrapped

    body = Wrap().visit(tree).body
    start = 0 if ast.get_docstring(tree) is None else 1
    body[start:start] = ast.parse("from mutation_switch import switch as _switch").body
    return ast.unparse(tree)


def conditions(node: ast.AST, function: str = "") -> Iterator[tuple[str, ast.expr]]:
    """Yield each condition in a function, with the function's name. Assertions don't count."""
    tested = [*getattr(node, "ifs", ()), getattr(node, "test", None), getattr(node, "guard", None)]
    for child in ast.iter_child_nodes(node):
        if function and not isinstance(child, ast.Constant) and (child in tested or is_boolean(child)):
            yield function, child
        elif not isinstance(child, ast.Assert):
            is_function = isinstance(child, ast.FunctionDef | ast.AsyncFunctionDef)
            yield from conditions(child, child.name if is_function else function)


def is_boolean(node: ast.AST) -> bool:
    match node:
        case ast.Compare() | ast.UnaryOp(op=ast.Not()):
            return True
        case ast.BoolOp(values=operands):
            return any(map(is_boolean, operands))
    return False


def mutations(node: ast.expr, values: set[bool]) -> Iterator[tuple[ast.expr, bool]]:
    """Yield the expressions to force to one of *values*. `a and b` gives three: without a, without b, and false."""
    match node:
        case ast.UnaryOp(op=ast.Not()):
            yield from mutations(node.operand, {not value for value in values})
        case ast.BoolOp():
            neutral = isinstance(node.op, ast.And)
            for operand in node.values:
                yield from mutations(operand, values & {neutral})
            yield from ((node, value) for value in values - {neutral})
        case _:
            yield from ((node, value) for value in sorted(values))


# --- running them ----------------------------------------------------------------------------------------------------


class Runner:
    """A pytest plugin that replaces the loop over the collected tests. It runs none itself, so forking is safe."""

    def __init__(self, mutants: Sequence[Mutant], budget_s: float) -> None:
        self._mutants = mutants
        self._budget_s = budget_s
        self._switch = importlib.import_module("mutation_switch")
        self._reaching: dict[int, list[pytest.Item]] = defaultdict(list)
        self._took_s: dict[pytest.Item, float] = {}
        self._cost_s: dict[pytest.Item, float] = {}
        self._killers: dict[tuple[str, str], set[pytest.Item]] = defaultdict(set)  # by file and function

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtestloop(self, session: pytest.Session) -> bool:
        if session.testsfailed:
            raise session.Interrupted("the tests cannot be collected")
        self._first_run(session.items)
        verdicts: Counter[str] = Counter()
        survivors = []
        try:
            for number, mutant in enumerate(self._mutants):
                verdict = self._verdict(number, mutant)
                verdicts[verdict] += 1
                print(f"{number + 1}/{len(self._mutants)} {verdict}: {mutant}", flush=True)
                if verdict not in ("killed", "timed out"):
                    survivors.append(f"{verdict}: {mutant}")
        finally:  # an interrupted run prints its partial results
            print("", *survivors, f"{verdicts.total()} of {len(self._mutants)} mutants: {dict(verdicts)}", sep="\n")
        session.testsfailed = len(survivors)
        return True

    def _first_run(self, tests: Sequence[pytest.Item]) -> None:
        """Record which mutants each test reaches. Tests that fail here, for example by counting calls, are unused."""
        files = defaultdict(list)
        for test in tests:
            files[test.path].append(test)
        for number, (path, some) in enumerate(files.items(), start=1):
            results, _ = in_fork(partial(self._observe, some))
            for test, (passed, took_s, cpu_s, reached) in zip(some, results, strict=False):
                if passed:
                    self._took_s[test] = took_s
                    self._cost_s[test] = max(cpu_s, took_s * WAITING_COST)
                    for mutant in reached:
                        self._reaching[mutant].append(test)
            usable = sum(test in self._took_s for test in some)
            print(f"{number}/{len(files)} {path.relative_to(Path.cwd())}: {usable} of {len(some)} pass", flush=True)

    def _observe(self, tests: Sequence[pytest.Item]) -> Iterator[object]:
        for test in tests:
            self._switch.reached.clear()
            started_s, cpu_s = time.monotonic(), time.process_time()
            passed = passes(test, FIRST_RUN_TIMEOUT_S)
            yield passed, time.monotonic() - started_s, time.process_time() - cpu_s, list(self._switch.reached)

    def _verdict(self, number: int, mutant: Mutant) -> str:
        tests = self._choose(number, mutant)
        if not tests:
            return "not reached"
        results, status = in_fork(partial(self._try, number, tests))
        if results == [True] * len(tests):
            return "survived" if len(tests) == len(self._reaching[number]) else "survived the budget"
        self._killers[mutant.path, mutant.function].add(tests[sum(results)])
        return "timed out" if status == -signal.SIGALRM else "killed"

    def _choose(self, number: int, mutant: Mutant) -> list[pytest.Item]:
        """Return the tests that fit the budget: earlier killers, those named like the file, and each file's fastest."""
        killers, stem = self._killers[mutant.path, mutant.function], Path(mutant.path).stem
        earlier: Counter[Path] = Counter()
        ranks = {}
        for test in sorted(self._reaching[number], key=self._cost_s.__getitem__):
            earlier[test.path] += 1
            ranks[test] = (test not in killers, stem not in test.path.stem, earlier[test.path] * self._cost_s[test])
        chosen, total_s = [], 0.0
        for test in sorted(ranks, key=ranks.__getitem__):
            if total_s < self._budget_s:
                chosen.append(test)
                total_s += self._cost_s[test]
        return chosen

    def _try(self, number: int, tests: Sequence[pytest.Item]) -> Iterator[bool]:
        self._switch.active = number
        for test in tests:
            yield (passed := passes(test, 5 + 4 * self._took_s[test]))
            if not passed:
                return


def passes(test: pytest.Item, timeout_s: float) -> bool:
    """Run *test*. The process exits if that takes longer than *timeout_s*."""
    failed = test.session.testsfailed
    signal.setitimer(signal.ITIMER_REAL, timeout_s)
    test.ihook.pytest_runtest_protocol(item=test, nextitem=None)
    return test.session.testsfailed == failed


def in_fork(work: Callable[[], Iterator[object]]) -> tuple[list, int]:
    """Return what *work* yields in a child process before that exits, and the exit code."""
    with tempfile.TemporaryFile("w+") as results:
        if not (pid := os.fork()):
            try:
                os.setpgid(0, 0)
                resource.setrlimit(resource.RLIMIT_DATA, (MEMORY_BYTES_MAX, MEMORY_BYTES_MAX))
                for descriptor in (1, 2):
                    os.dup2(os.open(os.devnull, os.O_WRONLY), descriptor)
                for result in work():
                    print(json.dumps(result), file=results, flush=True)
            finally:
                os._exit(0)
        try:
            _, status = os.waitpid(pid, 0)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(pid, signal.SIGKILL)  # and the servers that it has started
        results.seek(0)
        return [json.loads(line) for line in results], os.waitstatus_to_exitcode(status)


if __name__ == "__main__":
    sys.exit(main())
