"""Reading the stacks of other threads must not crash the interpreter."""

import subprocess
import sys

import pytest

from tests.support.waiting import PATIENCE_S

# Each collection lets the other threads run, as any finalizer may. Their frames keep being freed.
BUSY_PROCESS = """
import asyncio, gc, threading, time, types
from pydrm.agent.handles.app_code.leftovers import _scan
from pydrm.agent.handles.app_code.run import CURRENT_HOLD
from pydrm.agent.stalls import RunningTask

def deep(levels):
    return deep(levels - 1) if levels else time.sleep(0.0002)

def start_threads(done):
    while not done.is_set():
        thread = threading.Thread(target=deep, args=(20,))
        thread.start()
        thread.join()

def collect_often():
    reader = threading.get_ident()
    gc.callbacks.append(lambda phase, info: threading.get_ident() == reader and time.sleep(0.0005))
    gc.set_threshold(5)

async def leftovers():
    done = threading.Event()
    threads = [threading.Thread(target=start_threads, args=(done,), daemon=True) for _ in range(3)]
    for thread in threads:
        thread.start()
    collect_often()
    for _ in range(100):
        time.sleep(0.0001)
        _scan()
    done.set()
    for thread in threads:
        thread.join()

async def stalls():
    lease = types.SimpleNamespace(is_revoked=False)
    CURRENT_HOLD.set(types.SimpleNamespace(resource=types.SimpleNamespace(id="feed"), token=1, lease=lease))
    running, found = RunningTask(), []

    def watch():
        collect_often()
        for _ in range(100):
            time.sleep(0.0001)
            found.append(running().resource)

    thread = threading.Thread(target=watch)
    thread.start()
    while thread.is_alive():
        deep(500)
        time.sleep(0.001)
    assert found == ["feed"] * 100
"""


@pytest.mark.costly
@pytest.mark.parametrize("reader", ["leftovers", "stalls"])
def test_a_collection_while_stacks_are_read_does_not_crash_the_process(reader):
    code = f"{BUSY_PROCESS}\nasyncio.run({reader}())"

    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=False, timeout=PATIENCE_S
    )

    assert (result.returncode, result.stderr) == (0, "")
