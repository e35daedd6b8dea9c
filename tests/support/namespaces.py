"""Anonymous network namespaces, which disappear with the test. Without root, the test is skipped."""

import contextlib
import ctypes
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from typing import Self

import pytest

__all__ = ["Namespace"]

_CLONE_NEWNET = 0x40000000


class Namespace:
    """
    A context manager for a network namespace whose loopback interface is up.

    Attributes:
        path: Names the namespace in `ip link ... netns PATH`.
    """

    def __enter__(self) -> Self:
        if sys.platform != "linux" or os.geteuid() != 0 or not all(map(shutil.which, ("ip", "nft"))):
            pytest.skip("network namespaces need Linux, root, ip and nft")
        with _restoring():
            if ctypes.CDLL(None).unshare(_CLONE_NEWNET) != 0:
                pytest.skip("cannot create a network namespace here")
            self._descriptor = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
        self.path = f"/proc/{os.getpid()}/fd/{self._descriptor}"
        self.run("ip link set lo up")
        return self

    def __exit__(self, *error: object) -> None:
        os.close(self._descriptor)

    @contextlib.contextmanager
    def entered(self) -> Iterator[None]:
        """Move this thread into the namespace. The sockets, threads and processes that it creates stay there."""
        with _restoring():
            _enter(self._descriptor)
            yield

    def run(self, script: str) -> None:
        """Run a shell script in the namespace. Skip the test if the kernel lacks a feature that it uses."""
        with self.entered():
            done = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, check=False)
        if any(text in done.stderr for text in ("Unknown device type", "not supported", "No such file or directory")):
            pytest.skip(f"not supported by this kernel: {done.stderr.strip()}")
        assert done.returncode == 0, done.stderr

    def filter(self, hook: str, rules: str, *, kind: str = "filter", priority: int = 0) -> None:
        """Add an nftables chain with *rules* to the table "test"."""
        chain = f"chain {hook}_{kind} {{ type {kind} hook {hook} priority {priority}; {rules}; }}"
        self.run(f"nft 'table inet test {{ {chain}; }}'")


@contextlib.contextmanager
def _restoring() -> Iterator[None]:
    with open("/proc/thread-self/ns/net", "rb") as former:
        try:
            yield
        finally:
            _enter(former.fileno())


def _enter(descriptor: int) -> None:
    assert ctypes.CDLL(None).setns(descriptor, _CLONE_NEWNET) == 0
