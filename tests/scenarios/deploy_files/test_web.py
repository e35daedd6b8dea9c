"""The web app in examples/deploy."""

import asyncio
import runpy
import sys

import pytest

from tests.scenarios.deploy_files.printed import DEPLOY


def test_holders_responds_with_503_until_the_node_has_joined(monkeypatch):
    """An empty result would say that there are no resources."""
    fastapi = pytest.importorskip("fastapi")
    monkeypatch.syspath_prepend(DEPLOY)
    monkeypatch.setenv("PYDRM_CLUSTER", "orders")
    monkeypatch.setenv("PYDRM_NODE", "a")
    web = runpy.run_path(str(DEPLOY / "web.py"))

    async def scenario():
        with pytest.raises(fastapi.HTTPException) as raised:
            await web["holders"]()
        async with web["drm"]:
            return raised.value.status_code, await web["holders"]()

    try:
        assert asyncio.run(scenario()) == (503, {})
    finally:
        # Other examples have a module of this name too.
        del sys.modules["callbacks"]
