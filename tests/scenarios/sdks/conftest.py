"""
These tests need the SDKs in examples/sdks/requirements.txt, which only `tox -e sdks` installs.

They are collected only if PYDRM_SDKS is set, as it is there. A missing SDK or server is then an error.
"""

import os
import ssl
import threading

import pytest

collect_ignore_glob = [] if os.environ.get("PYDRM_SDKS") else ["*.py"]


@pytest.fixture(autouse=True)
def certificate_loads(monkeypatch):
    """The thread of each call that loads CA certificates. The calls do nothing, because no server here has TLS."""
    threads = []
    for name in ("load_verify_locations", "load_default_certs"):
        monkeypatch.setattr(ssl.SSLContext, name, lambda *_, **__: threads.append(threading.current_thread()))
    return threads
