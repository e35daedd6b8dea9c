"""
`SecretFiles`: notices that a secret file has a new value. Polls and webhooks have no reconnect at which to read it.

A check must not harm a resource whose old value still works:

    Rule 1.  Resources share the reads of a file, because thousands may use the same one. Managers with different
             secret policies don't, because a symlink may come to name a file that only one of them may read.
    Rule 2.  A file that is missing, empty, forbidden or slow counts as unchanged.
    Rule 3.  Checks have their own threads, so a hanging file system doesn't keep other resources from opening.
             A file takes at most one, so a few slow files don't delay the others.
"""

import asyncio
import contextvars
from collections.abc import Mapping
from math import inf
from weakref import WeakValueDictionary

import attrs

from pydrm.agent.handles.app_code.run import CURRENT_HOLD
from pydrm.agent.handles.interface.secret_policy import SecretPolicy, policy_of
from pydrm.handlers.fields.secrets import SecretMissing, read_reference
from pydrm.system.threads import Pool

# How long a value that was read counts as current, and how long requests wait for a read.
FRESH_S = 5.0
PATIENCE_S = 1.0

_threads = Pool(32, "pydrm secret files")
_files: WeakValueDictionary[tuple[int, int, str], _File] = WeakValueDictionary()


class SecretFiles:
    """Watches the files among *values*, which are secrets by reference that have just been read."""

    __slots__ = ("_read_at", "_values")

    def __init__(self, values: Mapping[str, str]) -> None:
        loop, policy = asyncio.get_running_loop(), policy_of(CURRENT_HOLD.get())
        self._read_at = loop.time()
        self._values = tuple(
            (_files.setdefault((id(loop), id(policy), reference), _File(loop, policy, reference)), value)
            for reference, value in values.items()
            if reference.startswith("file:")
        )

    async def have_changed(self) -> bool:
        """Return whether the secrets should be read again."""
        # Until then, a shared read may be older than these values.
        if not self._values or asyncio.get_running_loop().time() < self._read_at + FRESH_S:
            return False
        pairs = [(await file.value(), old) for file, old in self._values]
        return all(new for new, _ in pairs) and any(new != old for new, old in pairs)


@attrs.define(eq=False, repr=False)
class _File:
    _loop: asyncio.AbstractEventLoop
    _policy: SecretPolicy  # keeps its id in `_files` from being reused
    _reference: str
    _read: asyncio.Future[str] | None = None
    _began: float = -inf

    async def value(self) -> str:
        """Return a recent value, or "" if there is none."""
        now, read = self._loop.time(), self._read
        if read is None or (read.done() and now >= self._began + FRESH_S):
            variables = contextvars.copy_context()  # `read_reference` applies the policy of the current hold
            try:
                read = self._loop.run_in_executor(_threads, variables.run, _read_or_empty, self._reference)
            except RuntimeError:  # no further thread can be started, so the next request tries again
                return ""
            self._read, self._began = read, now
        if not read.done() and (left_s := self._began + PATIENCE_S - now) > 0:
            await asyncio.wait([read], timeout=left_s)
        return read.result() if read.done() else ""


def _read_or_empty(reference: str) -> str:
    try:
        return read_reference(reference)
    except SecretMissing:
        return ""
