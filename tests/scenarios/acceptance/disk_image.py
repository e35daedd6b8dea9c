"""
`DiskImage`: a loop-mounted file system on which a simulated power loss keeps only what reached the device.

It models a disk with a reliable write cache: data that the kernel has not written to it yet is lost, including unsynced
writes.
"""

import contextlib
import shutil
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

__all__ = ["DiskImage", "mounted_image"]

SIZE_BYTES = 32 * 2**20
BALLAST_BYTES = 64 * 1024

# The file system and its journal write nothing of their own accord for the few seconds between two cuts. Otherwise the
# image could be copied while they do, which would be a disk that never was; and a missing sync could go unnoticed.
OPTIONS = "commit=600"


class DiskImage:
    """
    Attributes:
        mount_point: Where it is mounted.
    """

    def __init__(self, directory: Path, name: str) -> None:
        """Raises CalledProcessError or OSError if this machine cannot do that."""
        self.mount_point = directory / name
        self._image = directory / f"{name}.image"
        self._kept = directory / f"{name}.image.kept"
        self._ballast = self.mount_point / "ballast"
        self.mount_point.mkdir()
        with self._image.open("wb") as image:
            image.truncate(SIZE_BYTES)
        _run("mkfs.ext4", "-q", "-F", str(self._image))
        self._device = self._mount()

    def cut_power(self) -> None:
        """Capture the disk's current contents. All writers must be stopped. Call `come_back` next."""
        while True:
            writes = self._writes()
            shutil.copyfile(self._image, self._kept)
            if writes == self._writes():
                return

    def come_back(self) -> None:
        """Mount the captured contents in place of the current ones, which must no longer be in use."""
        self.unmount()
        self._kept.replace(self._image)
        self._device = self._mount()

    def fill(self) -> None:
        """Fill the disk."""
        with contextlib.suppress(OSError), self._ballast.open("ab", buffering=0) as ballast:
            while ballast.write(bytes(BALLAST_BYTES)):
                pass

    def free_space(self) -> None:
        self._ballast.unlink()

    def unmount(self) -> None:
        if self._device:
            _run("umount", str(self.mount_point))
            self._device = ""

    def _mount(self) -> str:
        device = _run("losetup", "--find", "--show", str(self._image)).strip()
        try:
            _run("mount", "-t", "ext4", "-o", OPTIONS, device, str(self.mount_point))
        finally:
            # It goes by itself as soon as nobody uses it any more.
            _run("losetup", "--detach", device)
        return device

    def _writes(self) -> str:
        """Return a value that changes with each write, and on every call while a write is in progress."""
        fields = (Path("/sys/block") / Path(self._device).name / "stat").read_text().split()
        in_flight, completed = int(fields[8]), fields[4]
        return f"{completed} {time.monotonic() if in_flight else ''}"


@contextlib.contextmanager
def mounted_image(directory: Path, name: str = "disk") -> Iterator[DiskImage]:
    """Yield a fresh image. Skips the test, with the reason, if file systems cannot be created and mounted."""
    try:
        image = DiskImage(directory, name)
    except (OSError, subprocess.CalledProcessError) as error:
        said = getattr(error, "stderr", "") or str(error)
        pytest.skip(f"cannot mount a file system here (it takes root, e2fsprogs and a loop device): {said.strip()}")
    try:
        yield image
    finally:
        image.unmount()


def _run(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout
