"""
Hypothesis profiles: fixed cases by default, many more with PYDRM_HYPOTHESIS=long.

The long profile is random and prints how to reproduce a failure. It takes minutes, so run it with `--timeout 0`.
"""

import os

from hypothesis import settings

settings.register_profile(
    "usual",
    settings.get_profile("repeatable"),
    max_examples=300,
    stateful_step_count=60,
)
settings.register_profile(
    "long",
    settings.get_profile("usual"),
    derandomize=False,
    print_blob=True,
    max_examples=2000,
    stateful_step_count=100,
)
settings.load_profile(os.environ.get("PYDRM_HYPOTHESIS", "usual"))
