"""Runs a plain `def` handler under a hold."""

import random
from collections.abc import Callable
from typing import Any

from pydrm import Resource
from pydrm.core.codec import encode_checkpoint
from pydrm.handlers.custom import kind_of
from pydrm.system.clock import SystemClock
from pydrm.testing.held.handle import Held


def held(handler: Callable[[Any], object], *, saves: bool = True, **options: Any) -> Held:
    kind = kind_of("sdk", handler, clock=SystemClock(), random=random.Random(1), **options)
    return Held(kind, Resource("feed", kind="sdk"), checkpoint=encode_checkpoint(4), saves=saves)
