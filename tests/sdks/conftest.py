"""
These tests need the SDKs in examples/sdks/requirements.txt, which only `tox -e sdks` installs.

They are collected only if PYDRM_SDKS is set, as it is there. A missing SDK or server is then an error.
"""

import os

collect_ignore_glob = [] if os.environ.get("PYDRM_SDKS") else ["*.py"]
