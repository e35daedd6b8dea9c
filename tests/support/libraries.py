"""Optional client libraries, which CI must have."""

import importlib
import os
from typing import Any

import pytest


def client_library(module: str, package: str) -> Any:
    """Import a module; skip the test without it, unless PYDRM_SERVERS is "required"."""
    if os.environ.get("PYDRM_SERVERS") == "required":
        return importlib.import_module(module)
    return pytest.importorskip(module, reason=f"pip install {package}")
