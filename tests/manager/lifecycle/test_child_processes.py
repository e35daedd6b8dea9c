"""The children of `multiprocessing` import the app's main module again, which must not start a second node."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

APP = """
import asyncio, multiprocessing, sys
from concurrent.futures import ProcessPoolExecutor

from pydrm import ResourceManager

context = multiprocessing.get_context(sys.argv[1])


async def run(work=None):
    async with ResourceManager(cluster="orders", node="a", lease_ttl=60, stall_timeout=60):
        print("started", flush=True)
        if work is not None:
            with ProcessPoolExecutor(1, context) as pool:
                print(await asyncio.wrap_future(pool.submit(*work)))


def run_in_child():
    asyncio.run(run())

"""


def run_app(tmp_path, method, end):
    (tmp_path / "app.py").write_text(APP + end)
    command = [sys.executable, "app.py", method]
    return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.parametrize("method", ["forkserver", "spawn"])
def test_unguarded_program_starts_no_second_node(tmp_path, method):
    ran = run_app(tmp_path, method, "asyncio.run(run((abs, -7)))")

    assert ran.stdout == "started\n"
    assert 'start the node under `if __name__ == "__main__":`' in ran.stderr


def test_guarded_program_can_use_a_pool(tmp_path):
    ran = run_app(tmp_path, "forkserver", "if __name__ == '__main__': asyncio.run(run((abs, -7)))")

    assert (ran.returncode, ran.stdout) == (0, "started\n7\n"), ran.stderr


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_child_can_run_a_node_on_purpose(tmp_path, method):
    end = "if __name__ == '__main__': context.Process(target=run_in_child).start()"

    ran = run_app(tmp_path, method, end)

    assert ran.stdout == "started\n", ran.stderr
