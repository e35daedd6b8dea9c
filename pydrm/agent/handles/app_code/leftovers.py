"""
Finds the tasks and `asyncio.to_thread` calls that a handler started and that are still running after it has exited.

They inherit the handler's context, in which `CURRENT_RUN` names its run. Plain threads and `run_in_executor` calls
don't, so they can't be found. Leftovers are reported and never cancelled, because a handler may also have started a
task of the application, such as that of a connection pool. For the same reason they never affect the node's health.

Error trackers and tracers wrap each job of a thread pool, so the search looks through wrappers. `check_detection` warns
of one that it cannot look through.
"""

import asyncio
import contextlib
import contextvars
import sys
import weakref
from collections.abc import Iterable, Iterator
from concurrent.futures import thread as executor
from functools import partial
from itertools import islice
from types import FrameType, FunctionType
from typing import Any, NamedTuple

from pydrm.agent.handles.app_code.exceptions import is_own_frame
from pydrm.agent.handles.app_code.run import CURRENT_RUN, Run
from pydrm.system.clock import Clock
from pydrm.system.log import event, get_logger
from pydrm.text.doc_pages import see

logger = get_logger(__name__)

# A task that was cancelled but not awaited has this long to finish. A stopping node waits less.
GRACE_S = 1.0
_GRACE_AT_STOP_S = 0.25
_SCAN_S = 0.02
_RECHECK_S = 10.0
_NAMED_MAX = 5
_REMEDY = f"Close the client in a finally block, and start the app's own tasks outside handlers; {see('wrap-an-sdk')}"
# The bounds of the search through one job. The job of `run_in_executor` may refer to any amount of the app's data.
_SEARCHED_MAX = 200
_ARGUMENTS_MAX = 16

# The `ThreadPoolExecutor.submit` that was checked last.
_checked: object = None


class _Leftover(NamedTuple):
    name: str
    task: weakref.ref[asyncio.Task[Any]] | None = None

    @property
    def is_running_task(self) -> bool:
        return self.task is not None and (task := self.task()) is not None and not task.done()


class Leftovers:
    """
    Checks the runs that have ended. A scan visits every task of the event loop, so runs share their scans.

    Attributes:
        resources: The number of resources with leftovers. Like *problem*, it may be read from any thread.
        problem: Names some of them and the remedy, or is empty.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._due_at: dict[Run, float] = {}
        # One leftover of each run that has been reported.
        self._left: dict[Run, _Leftover] = {}
        self.resources = 0
        self.problem = ""
        self._timer: asyncio.TimerHandle | None = None
        self._recheck_timer: asyncio.TimerHandle | None = None
        self._next_scan: asyncio.Future[dict[Run, list[_Leftover]]] | None = None

    def ended(self, run: Run) -> None:
        """Warn soon if *run* has left something running."""
        self._due_at[run] = self._clock.now() + GRACE_S
        if self._timer is None:
            self._check_later()

    async def until_gone(self, run: Run, timeout_s: float) -> None:
        """Wait until *run* has nothing left running, for at most *timeout_s*."""
        deadline = self._clock.now() + timeout_s
        while self._clock.now() < deadline:
            if self._next_scan is None:
                loop = asyncio.get_running_loop()
                self._next_scan = loop.create_future()
                loop.call_later(_SCAN_S, self._scan_for_waiters, context=contextvars.Context())
            if run not in await asyncio.shield(self._next_scan):
                return

    async def close(self) -> None:
        """Check the remaining runs now, because the event loop may be about to stop."""
        if self._due_at and not self._due_at.keys().isdisjoint(_scan()):
            await self._clock.sleep(_GRACE_AT_STOP_S)
            self._report(list(self._due_at))
        self._due_at.clear()

    def _check_later(self) -> None:
        self._timer = asyncio.get_running_loop().call_later(GRACE_S, self._check, context=contextvars.Context())

    def _check(self) -> None:
        self._timer = None
        now = self._clock.now()
        if due := [run for run, due_at in self._due_at.items() if due_at <= now]:
            self._report(due)
        if self._due_at:
            self._check_later()

    def _report(self, runs: list[Run]) -> None:
        """Scan, warn of each of *runs* that has leftovers, and forget the earlier runs that have none any more."""
        found = _scan()
        for run in runs:
            del self._due_at[run]
            if run in found:
                logger.warning(
                    "the handler has exited but left %s running, which may still use the resource beside its next "
                    "holder. %s",
                    _some(sorted(one.name for one in found[run])),
                    _REMEDY,
                    extra=event("resource.left_running", run.fields),
                )
        self._left = {run: min(found[run], key=lambda one: one.name) for run in (*self._left, *runs) if run in found}
        names = {run.fields["resource"]: one.name for run, one in self._left.items()}
        listed = _some([f"{resource} ({name})" for resource, name in names.items()])
        self.resources = len(names)
        self.problem = listed and f"exited handlers left code running that may still consume: {listed}. {_REMEDY}"
        self._recheck_later()

    def _recheck_later(self) -> None:
        if self._left and self._recheck_timer is None:
            loop = asyncio.get_running_loop()
            self._recheck_timer = loop.call_later(_RECHECK_S, self._recheck, context=contextvars.Context())

    def _recheck(self) -> None:
        self._recheck_timer = None
        # A task of the application may run for as long as the process, and must not cost a scan each time.
        if all(one.is_running_task for one in self._left.values()):
            self._recheck_later()
        else:
            self._report([])

    def _scan_for_waiters(self) -> None:
        waiters, self._next_scan = self._next_scan, None
        assert waiters is not None
        waiters.set_result(_scan())


def check_detection() -> None:
    """Warn if `to_thread` calls cannot be found. This runs a test job, once for each patch of `ThreadPoolExecutor`."""
    global _checked
    if (submit := vars(executor.ThreadPoolExecutor)["submit"]) is _checked:
        return
    _checked = submit
    # Not the loop's default executor, whose threads belong to the application.
    pool = executor.ThreadPoolExecutor(1, "pydrm-check")
    with contextlib.suppress(RuntimeError):  # no thread can be started
        pool.submit(partial(contextvars.Context().run, _warn_unless_found))
    pool.shutdown(wait=False)


def _warn_unless_found() -> None:
    if not any(function is _warn_unless_found for _, function in _to_thread_calls([sys._getframe()])):
        logger.warning(
            "a library has patched ThreadPoolExecutor in a way that hides asyncio.to_thread calls from pydrm. If a "
            "handler leaves one running when the lease is lost, it keeps acting beside the next holder. Use a plain "
            "def handler instead; %s",
            see("wrap-an-sdk"),
            extra=event("node.threads_hidden"),
        )


def _scan() -> dict[Run, list[_Leftover]]:
    """Return what is still running, by the ended run that started it."""
    found: dict[Run, list[_Leftover]] = {}
    for task in asyncio.all_tasks():
        if (run := _ended_run(task.get_context())) is not None:
            coroutine = task.get_coro()
            frame = getattr(coroutine, "cr_frame", None)
            # A call such as `hold.may_request` may start one of pydrm's own tasks.
            if frame is None or not is_own_frame(frame):
                found.setdefault(run, []).append(_Leftover(f"the task {_name(coroutine)}", weakref.ref(task)))
    calls = list(_to_thread_calls(sys._current_frames().values()))
    for context, function in calls:
        if (run := _ended_run(context)) is not None:
            found.setdefault(run, []).append(_Leftover(f"the to_thread call {_name(function)}"))
    return found


def _ended_run(context: contextvars.Context) -> Run | None:
    run = context.get(CURRENT_RUN)
    return run if run is not None and run.context is None else None


def _to_thread_calls(stacks: Iterable[FrameType]) -> Iterator[tuple[contextvars.Context, object]]:
    """Yield the context and the function of each `to_thread` call in *stacks*. There is no public way to list them."""
    for top in stacks:
        frame: FrameType | None = top
        while frame is not None:
            if frame.f_globals is vars(executor) and frame.f_code.co_qualname == "_WorkItem.run":
                item = frame.f_locals.get("self")
                yield from _unwrapped([getattr(item, "task", None)])
            frame = frame.f_back


def _unwrapped(parts: list[Any]) -> Iterator[tuple[contextvars.Context, object]]:
    """Search the *parts* of a job, breadth first, for the `partial(context.run, function)` that `to_thread` submits."""
    for part in islice(parts, _SEARCHED_MAX):
        # Not `isinstance`, which would evaluate a lazy object of the application.
        if type(part) is partial:
            context = getattr(part.func, "__self__", None)
            if type(context) is contextvars.Context and part.args:
                yield context, part.args[0]
            else:
                parts += (part.func, part.args)
        elif type(part) is tuple:
            parts += part[:_ARGUMENTS_MAX]
        elif type(part) is FunctionType:
            for cell in part.__closure__ or ():
                with contextlib.suppress(ValueError):  # the cell is empty
                    parts.append(cell.cell_contents)


def _name(code: object) -> str:
    """Return the name of a function or coroutine. Its `repr` could contain secrets."""
    return str(getattr(code, "__qualname__", type(code).__qualname__))


def _some(names: list[str]) -> str:
    return ", ".join(names[:_NAMED_MAX]) + (f" and {more} more" if (more := len(names[_NAMED_MAX:])) else "")
