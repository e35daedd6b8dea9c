"""`Bridge`: carries the calls of a `BlockingHold` from its thread to the event loop, and asks that thread to stop."""

import asyncio
import contextlib
import contextvars
import inspect
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import CancelledError, Future, InvalidStateError
from functools import partial
from typing import Any, cast

from pydrm.agent.handles.interface.context import HoldContext
from pydrm.agent.handles.work.feed import Deliver
from pydrm.errors import Fenced, Temporary
from pydrm.handlers.blocking.calls import BlockingCalls
from pydrm.system.threads import Pool, attempt, without_exit
from pydrm.text.timeouts import Timeout, seconds_of

# How often a thread that waits for the event loop checks the lease. Once it is asked to stop, it has little time.
_CHECK_S = 1.0
_CHECK_RELEASING_S = 0.02


# In a sender or a wrapper, the view that is released to stop only this call.
_SEND_VIEW: contextvars.ContextVar[Bridge | None] = contextvars.ContextVar("pydrm_send_view", default=None)


class Bridge:
    """
    Create it on the event loop. Each send gets another one, its *view*, so that it can be stopped alone.

    Attributes:
        is_releasing: Whether the function has been asked to stop.
        has_ended: Whether `end` was called.
    """

    def __init__(self, context: HoldContext) -> None:
        self._context = context
        self._is_of_handler = False
        self._send_views: frozenset[Bridge] = frozenset()
        self._loop = asyncio.get_running_loop()
        self._loop_thread = threading.get_ident()
        self._variables = contextvars.copy_context()
        self._changed = threading.Condition()
        self.is_releasing = False
        self.has_ended = False
        self._on_release: list[Callable[[], object]] = []
        self._sends_in_wait: list[tuple[Future[Any], Callable[[], Any]]] = []
        self._calls: set[Future[Any]] = set()
        self._jobs: set[Future[Any]] = set()
        self._senders: Pool | None = None

    # --- in any thread; `BlockingHold` describes these ---------------------------------------------------------------

    @property
    def valid(self) -> bool:
        return not self.has_ended and self._context.lease.valid

    @property
    def releasing(self) -> bool:
        # After a freeze, this thread may run before the event loop has noticed that the lease has expired.
        if not self.valid:
            self.is_releasing = True
        return self.is_releasing or self.is_asked_to_stop

    @property
    def is_asked_to_stop(self) -> bool:
        """Whether the calling thread's function is released. Unlike `releasing`, this doesn't check the lease."""
        return self._current().is_releasing

    def wait(self, timeout: Timeout) -> bool:
        if (view := self._current()) is not self:
            return view.wait(timeout)
        timeout_s = seconds_of(timeout)
        deadline = time.monotonic() + timeout_s
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self.is_releasing or self._sends_in_wait, timeout_s)
                sends, self._sends_in_wait = self._sends_in_wait, []
            for send in sends:
                attempt(*send)()
            timeout_s = deadline - time.monotonic()
            if self.releasing or timeout_s <= 0:
                return self.is_releasing

    def on_release(self, function: Callable[[], object]) -> None:
        if (view := self._current()) is not self:
            view.on_release(function)
            return
        with self._changed:
            if not self.is_releasing:
                self._on_release.append(function)
                return
        function()

    # --- from a thread to the event loop -----------------------------------------------------------------------------

    def _current(self) -> Bridge:
        """Return the view of the send that the calling thread is running, or else this one."""
        view = _SEND_VIEW.get()
        return view if view is not None and view in self._send_views else self

    def call[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call *function* on the event loop. It returns at once, so a release doesn't interrupt it."""
        if threading.get_ident() == self._loop_thread:
            return function(*arguments)
        future: Future[T] = Future()
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(
                lambda: future.cancel() if self.has_ended else attempt(future, partial(function, *arguments))()
            )
        return self._result(future)

    def run[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        """Run *coroutine* on the event loop."""
        if threading.get_ident() == self._loop_thread:
            # The plain function was only a wrapper around an async one, which awaits this.
            return cast(T, coroutine)
        if self.has_ended or self._loop.is_closed():
            coroutine.close()
            raise self.fenced()
        if (view := self._current()) is not self:
            return view.run(coroutine)
        with self._changed:
            self._calls.add(future := asyncio.run_coroutine_threadsafe(coroutine, self._loop))
        try:
            return self._result(future)
        finally:
            with self._changed:
                self._calls.discard(future)

    def post(self, function: Callable[..., object], *arguments: Any) -> None:
        """Have the event loop call *function* soon, without waiting for it."""
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(function, *arguments)

    def deliver(self, deliver: Deliver, data: Any) -> Any:
        """Like `run`, but the event loop decides when to give up, because it counts the messages that are lost."""
        coroutine = deliver(data)
        if threading.get_ident() == self._loop_thread:
            return coroutine
        if self._loop.is_closed():
            coroutine.close()
        else:
            future = asyncio.run_coroutine_threadsafe(coroutine, self._loop)
            with contextlib.suppress(CancelledError):
                while True:
                    with contextlib.suppress(TimeoutError):
                        return future.result(_CHECK_RELEASING_S if self.is_releasing else _CHECK_S)
                    if not self._context.lease.valid or self._loop.is_closed():
                        break
        why = "its handler has stopped, or too many are waiting"
        raise Fenced(f"a message of resource {self._context.resource.id!r} was not handled, because {why}")

    def _result[T](self, future: Future[T]) -> T:
        while True:
            try:
                future.exception(_CHECK_RELEASING_S if self.is_releasing else _CHECK_S)
            except CancelledError:
                raise self.fenced() from None
            except TimeoutError:
                if not self.valid or self._loop.is_closed():
                    future.cancel()
            else:
                return future.result()

    def fenced(self) -> Fenced:
        id, token = self._context.resource.id, self._context.token
        return Fenced(f"resource {id!r} is being released, or no longer held under token {token}")

    # --- on the event loop -------------------------------------------------------------------------------------------

    def serve_handler(self) -> None:
        """Record that the function is a handler, and not a hook or a callback."""
        self._is_of_handler = True

    @property
    def is_reusable(self) -> bool:
        """Whether the next message's callback may get it too, because this one has registered nothing on it."""
        return not self._on_release

    @contextlib.contextmanager
    def _send_view(self) -> Iterator[Bridge]:
        """Provide a view for one send. It is released with this one, and can also be released alone."""
        view = Bridge(self._context)
        view.is_releasing = self.is_releasing
        self._send_views |= {view}
        try:
            yield view
        finally:
            self._send_views -= {view}
            with self._changed:
                self._on_release += view._on_release

    async def send_wrapped(self, thread: BlockingCalls, wrapper: Callable[[Any], object], data: str | bytes) -> Any:
        def send() -> object:
            _SEND_VIEW.set(view)
            return wrapper(data)

        with self._send_view() as view:
            return await thread.call(self._context, send, stop=view.release)

    async def send(self, sender: Callable[[Any], object], in_wait: bool, data: str | bytes) -> Any:
        # The view of a handler is released when its run ends, but that of a hook or callback isn't.
        if self._is_of_handler or in_wait:
            return await self._send_in_thread(sender, in_wait, data, None)
        with self._send_view() as view:
            return await self._send_in_thread(sender, in_wait, data, view)

    async def _send_in_thread(
        self, sender: Callable[[Any], object], in_wait: bool, data: str | bytes, view: Bridge | None
    ) -> Any:
        def send() -> object:
            if view is not None:
                _SEND_VIEW.set(view)
            if self.releasing:
                raise self._not_sent()
            return without_exit(sender, data)

        job: Future[object] = Future()
        with self._changed:
            if self.is_releasing:
                raise self._not_sent()
            if in_wait:
                # A handler that never waits must not accumulate the sends that have timed out.
                self._sends_in_wait = [*(one for one in self._sends_in_wait if not one[0].done()), (job, send)]
                self._changed.notify_all()
            else:
                self._senders = self._senders or Pool(1, f"pydrm {self._context.resource.id} send")
                job = self._start(self._senders, send)
        try:
            result = await asyncio.wrap_future(job)
        except asyncio.CancelledError:
            # A sender that a hook or callback has registered is waited for by nothing else.
            if not job.cancel():
                await self._context.wait_for_threads([job] if view is None else [job, *view.release()])
            raise
        return await result if inspect.isawaitable(result) else result

    def _not_sent(self) -> Temporary:
        return Temporary(f"the handler of resource {self._context.resource.id!r} is closing; nothing was sent")

    def _start[T](self, pool: Pool, function: Callable[[], T]) -> Future[T]:
        self._jobs = {job for job in self._jobs if not job.done()}
        self._jobs.add(job := pool.submit(self._variables.copy().run, function))
        return job

    def release(self, *, has_returned: bool = False) -> list[Future[Any]]:
        """Ask the function to stop, unless it *has_returned*. Return the calls that other threads run for it."""
        with self._changed:
            calls = [] if self.is_releasing else list(self._calls)
            self.is_releasing = True
            functions, self._on_release = self._on_release, []
            sends, self._sends_in_wait = self._sends_in_wait, []
            self._changed.notify_all()
        for call in calls:
            call.cancel()
        for job, _ in sends:
            with contextlib.suppress(InvalidStateError):  # its caller has given up
                job.set_exception(self._not_sent())
        for function in () if has_returned else functions:
            # Without a thread for it, the handler is still stopped by the shutdown of its sockets.
            with contextlib.suppress(RuntimeError):
                self._start(
                    Pool(1, f"pydrm {self._context.resource.id} release", idle_s=0), partial(without_exit, function)
                )
        return [*self._jobs, *(job for view in self._send_views for job in view.release(has_returned=has_returned))]

    def end(self) -> None:
        """Invalidate this object, because the hold may be used by another run of the handler."""
        self.has_ended = True
