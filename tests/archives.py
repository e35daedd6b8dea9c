"""`unpack` extracts archived files for tests."""

from __future__ import annotations

import tarfile
from pathlib import Path

__all__ = ["unpack"]


def unpack(archive: tarfile.TarFile, directory: Path) -> None:
    # `extractall` has an argument for it since Python 3.11.4; Debian 12 has 3.11.2.
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(directory)
