"""Reads metrics as Prometheus does."""

import asyncio
import shutil
from collections.abc import Callable

import pytest
from prometheus_client.parser import text_string_to_metric_families

from pydrm import ResourceManager
from tests.support.waiting import poll_interval

PATIENCE_S = 30


def values(text: str) -> dict[str, float]:
    """Return the values of the metrics in *text*, by name and labels."""
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    return {" ".join([sample.name, *sample.labels.values()]): sample.value for sample in samples}


def promtool() -> str:
    """Return the path of Prometheus' own checker; skip the test where it is missing."""
    found = shutil.which("promtool")
    if found is None:
        pytest.skip("promtool is not installed (apt-get install prometheus)")
    return found


async def read_until(drm: ResourceManager, good: Callable[[dict[str, float]], bool]) -> dict[str, float]:
    async with asyncio.timeout(PATIENCE_S):
        while not good(read := values((await drm.probes().answer("/metrics")).body)):
            await asyncio.sleep(poll_interval(0.05))
        return read
