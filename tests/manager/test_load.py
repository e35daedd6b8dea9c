"""
`ResourceManager.load`: an embedded node with the settings of `pydrm run`.
"""

import asyncio
import urllib.error
import urllib.request
from pathlib import Path

import attrs
import pytest

from pydrm import ConfigurationError, ResourceManager
from pydrm.config.arguments import Arguments
from pydrm.config.config import Config
from pydrm.testing.ports import Ports


@pytest.fixture
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A file and variables that contradict each other."""
    path = tmp_path / "pydrm.toml"
    path.write_text('[pydrm]\ncluster = "file"\nnode = "file"\nlease_ttl = 7\n')
    monkeypatch.setenv("PYDRM_CLUSTER", "environment")
    monkeypatch.setenv("PYDRM_NODE", "environment")
    return path


def test_arguments_override_environment_which_overrides_file(settings: Path):
    drm = ResourceManager.load(settings, node="argument")

    status = drm.status()
    assert (status["cluster"], status["node"]) == ("environment", "argument")


def test_a_variable_names_the_file(settings: Path, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setenv("PYDRM_CONFIG", str(settings))

    assert Config.load(environ={"PYDRM_CONFIG": str(settings)}).lease_ttl == 7
    assert ResourceManager.load().status()["node"] == "environment"


def test_the_admin_port_is_open_from_the_start_of_the_node_to_its_end():
    async def program(port: int) -> None:
        url = f"http://127.0.0.1:{port}/v1/status"
        async with ResourceManager.load(cluster="orders", node="a", admin=f"127.0.0.1:{port}"):
            response = await asyncio.to_thread(urllib.request.urlopen, url, timeout=30)
            assert b'"node":"a"' in response.read()
        with pytest.raises(urllib.error.URLError):
            await asyncio.to_thread(urllib.request.urlopen, url, timeout=30)

    with Ports() as ports:
        asyncio.run(program(ports.reserve()))


def test_an_admin_port_that_is_in_use_is_an_error_of_the_start():
    async def program(port: int) -> None:
        address = f"127.0.0.1:{port}"
        async with ResourceManager.load(cluster="orders", node="a", admin=address):
            with pytest.raises(ConfigurationError, match=f"cannot listen on {address}"):
                await ResourceManager.load(cluster="orders", node="b", admin=address).start()

    with Ports() as ports:
        asyncio.run(program(ports.reserve()))


def test_type_checkers_know_every_setting() -> None:
    """If this fails, add the new setting to `Arguments`. tests/scenarios/type_hints/typos.py shows its effect."""
    assert {*Arguments.__annotations__} == {name for name in attrs.fields_dict(Config) if not name.startswith("_")}
