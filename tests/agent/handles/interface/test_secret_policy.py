"""Definitions can only reference secrets that the node's configuration allows."""

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from pydrm import Hold, Resource, ResourceManager
from pydrm.agent.handles.interface.secret_policy import REFERENCE, SecretPolicy
from pydrm.handlers.fields.secrets import SecretMissing, references
from pydrm.handlers.fields.template import TemplateError
from pydrm.sources.http.secret import revealed
from tests.handlers.webhook.receiver import Receiver
from tests.support.waiting import PATIENCE_S, until

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"


def about(**fields: Any) -> Resource:
    return Resource("r1", kind="anything", **fields)


@pytest.fixture
def secrets(tmp_path: Path) -> Path:
    """A directory with a secret in it, a link to one beside it, and a link to the directory itself."""
    inside, outside = tmp_path / "secrets", tmp_path / "secrets of others"
    for directory in (inside, outside):
        directory.mkdir()
        (directory / "key").write_text(SECRET)
    (inside / "link").symlink_to(outside / "key")
    (tmp_path / "alias").symlink_to(inside)
    return inside


def test_everything_is_readable_without_a_policy() -> None:
    assert not SecretPolicy().is_limited
    assert SecretPolicy().problem(about(url="{env:HOME}{file:/etc/passwd}")) == ""


def test_variable_must_match_an_allowed_prefix() -> None:
    readable = SecretPolicy(variables=["FEED_", "HOOK_KEY"])

    assert readable.problem(about(url="wss://x/?key={env:FEED_KEY}&hook={env:HOOK_KEY}")) == ""
    assert readable.problem(about(url="{env:AWS_FEED_KEY}")) == (
        "{env:AWS_FEED_KEY} may not be read here: readable_variables does not allow it"
    )
    assert readable.problem(about(url="{file:/etc/passwd}")) == ""


def test_file_must_resolve_to_an_allowed_directory(secrets: Path) -> None:
    readable = SecretPolicy(directories=[secrets.parent / "alias"])

    def problem(path: str) -> str:
        return readable.problem(about(secret=f"{{file:{path}}}"))

    assert problem(f"{secrets}/key") == problem(f"{secrets.parent}/alias/key") == problem(f"{secrets}/no/such") == ""
    for elsewhere in (
        "/etc/passwd",
        f"{secrets}/link",
        f"{secrets} of others/key",
        f"{secrets}/../secrets of others/key",
        "key",
        f"{secrets}/\0",
    ):
        assert problem(elsewhere) != "", elsewhere


@pytest.mark.parametrize("value", [["x{env:HOME}"], {"b": {"c": "{env:HOME}"}}, {"{env:HOME}": 1}])
def test_references_are_found_anywhere_in_a_definition(value: Any) -> None:
    assert "{env:HOME}" in SecretPolicy(variables=[]).problem(about(field=value))


def run_scenario(scenario: Callable[[ResourceManager], Any], **limits: Any) -> None:
    async def run() -> None:
        drm = ResourceManager(cluster="c", node="a", give_up_after=0, **limits)

        @drm.source("mine")
        class Mine:
            def fetch_resources(self) -> list[Any]:
                return []

        @drm.handler("anything")
        async def anything(hold: Hold) -> None:
            raise AssertionError("it is not to be run")

        async with asyncio.timeout(PATIENCE_S), drm:
            await scenario(drm)

    asyncio.run(run())


def detail(drm: ResourceManager) -> str:
    [row] = [row for row in drm.resources() if row["id"] == "r1"]
    return str(row["detail"])


@pytest.mark.parametrize(
    "resource",
    [
        Resource("r1", kind="websocket", url="ws://127.0.0.1:1/?key={env:HOME}"),
        Resource("r1", kind="webhook", url="https://1.1.1.1/", topics="#", secret="{env:HOME}"),
        Resource("r1", kind="source.http", url="http://127.0.0.1:1/{env:HOME}"),
        Resource("r1", kind="source.mine", config={"token": "{env:HOME}"}),
        Resource("r1", kind="anything", key=["{{env:HOME}}"]),
    ],
    ids=lambda resource: resource.kind,
)
def test_resource_of_any_kind_with_a_forbidden_reference_is_not_opened(resource: Resource) -> None:
    """It shows the reason and is retried, because another node may have a different policy."""

    async def scenario(drm: ResourceManager) -> None:
        await drm.add(resource)
        await until(lambda: detail(drm) != "")

        assert detail(drm) == "{env:HOME} may not be read here: readable_variables does not allow it on node 'a'"

    run_scenario(scenario, readable_variables=["FEED_"])


def test_allowed_references_are_read(secrets: Path) -> None:
    async def scenario(drm: ResourceManager) -> None:
        async with Receiver() as receiver:
            receiver.answer = lambda received: web.Response(status=204)
            secret = f"{{file:{secrets}/key}}"
            allow = ["127.0.0.0/8"]
            await drm.add(Resource("r1", kind="webhook", url=receiver.url, topics="#", secret=secret, allow=allow))
            await drm.publish("orders", b"")
            await until(lambda: len(receiver.received) == 1)

    run_scenario(scenario, readable_variables=[], readable_directories=[secrets])


def test_file_source_path_is_subject_to_the_policy(secrets: Path) -> None:
    """The error does not reveal whether the file exists."""
    (secrets / "list.json").write_text("[]")

    async def scenario(drm: ResourceManager) -> None:
        elsewhere = secrets.parent / "list.json"
        await drm.add(Resource("r1", kind="source.file", path=str(elsewhere), poll=0.05))
        await until(lambda: detail(drm) != "")
        assert detail(drm).startswith(f"cannot be fetched: {elsewhere} may not be read here")

        await drm.add(Resource("r1", kind="source.file", path=str(secrets / "list.json"), poll=0.05))
        await until(lambda: [row["state"] for row in drm.resources()] == ["open"])

    run_scenario(scenario, readable_directories=[secrets])


@pytest.mark.parametrize("where", ["env:A", "env:a b", "file:/a", "file:/a[0]", "file:/a!r", "file:relative", "env:"])
def test_policy_recognizes_every_reference_that_kinds_and_sources_resolve(where: str) -> None:
    """A reference that only its reader recognizes would bypass the policy."""
    text = f"x{{{where}}}y"
    read_by_templates = []
    with contextlib.suppress(TemplateError):
        read_by_templates = references([text])
    read_by_sources: dict[str, str] = {}
    with contextlib.suppress(SecretMissing):
        revealed(text, {}, {"A": "a", "a b": "ab"}, found=read_by_sources)

    assert {*read_by_templates, *read_by_sources} <= {where}
    assert REFERENCE.findall(text) == [tuple(where.split(":"))]
