"""`check_handler` and `simulate --app` pass only if the handler has run."""

import pytest

from pydrm import InvalidResource, Resource
from pydrm.testing import check_handler, simulate

pytestmark = [pytest.mark.pure, pytest.mark.slow]

SHORT = {"seeds": [1], "seconds": 3, "profile": "calm"}
URL = {"url": "wss://feed.example"}


def set_up(drm, host):
    class Feed:
        @staticmethod
        def validate(resource):
            if "url" not in resource.fields:
                raise InvalidResource("is required", resource=resource.id, field="url")

        async def open(self, hold):
            self.connection = host.connection(hold)
            hold.guard(self.connection)
            await self.connection.connect()

        async def close(self, hold):
            self.connection.close()

    class Strict(Feed):
        @staticmethod
        def validate(resource):
            for name in sorted(resource.fields.keys() - {"url"}):
                raise InvalidResource("is unknown", resource=resource.id, field=name)

    class Leaky(Feed):
        async def open(self, hold):
            await host.connection(hold).connect()

        async def close(self, hold):
            pass

    async def unvalidated(hold):
        return hold.resource["url"]

    for kind, handler in {"feed": Feed, "strict": Strict, "leaky": Leaky, "unvalidated": unvalidated}.items():
        drm.handler(kind, handler)


@pytest.mark.parametrize(
    ("kind", "options", "why"),
    [
        ("feed", {}, "field 'url': is required"),
        ("strict", {"fields": URL}, "field 'mood': is unknown"),
        ("fead", {}, "no handler is registered for 'fead'"),
        ("feed", {"fields": URL, "seconds": 0}, "no resource was added"),
        ("feed", {"fields": URL, "seeds": []}, "seeds is empty"),
    ],
)
def test_check_fails_if_no_seed_ran_the_handler(kind, options, why):
    with pytest.raises(AssertionError, match=f"no seed ran the handler of '{kind}': .*{why}"):
        check_handler(set_up, kind, **SHORT | options)


def test_violation_says_that_the_handler_never_connected():
    with pytest.raises(AssertionError, match=r"not settled.*never connected"):
        check_handler(set_up, "unvalidated", nodes=1, **SHORT)


@pytest.mark.parametrize("profile", ["churn", "unlike"])
def test_kind_that_requires_fields_is_checked(profile):
    options = SHORT | {"fields": URL, "profile": profile}

    check_handler(set_up, "feed", **options)
    with pytest.raises(AssertionError, match="is held by"):
        check_handler(set_up, "leaky", **options)


def test_function_supplies_all_fields():
    versions = set()

    def fields(version):
        versions.add(version)
        return {"url": f"wss://feed.example/{version}"}

    check_handler(set_up, "strict", fields=fields, **SHORT)

    assert len(versions) > 1


@pytest.mark.parametrize("registers", ["-++", "---+++", "+++---"])
def test_handler_on_some_nodes_or_in_some_seeds_is_enough(registers):
    """Each sign stands for one node in one run."""
    remaining = list(registers)

    def on_some_nodes(drm, host):
        if remaining.pop(0) == "+":
            set_up(drm, host)

    check_handler(on_some_nodes, "feed", fields=URL, **SHORT | {"seeds": [1] * (len(registers) // 3)})

    assert remaining == []


@pytest.mark.parametrize("profile", ["webhooks", "sources"])
def test_profile_with_other_kinds_fails(profile):
    with pytest.raises(AssertionError, match="the profile adds no resources of this kind"):
        check_handler(set_up, "feed", **SHORT | {"profile": profile})


def test_hook_of_webhooks_is_checked():
    attempts = []

    async def record(attempt):
        attempts.append(attempt)

    check_handler(lambda drm, host: drm.on_attempt(record), "webhook", **SHORT | {"profile": "webhooks"})

    assert attempts


def test_resources_that_the_app_adds_count_for_their_kind():
    def adding(drm, host):
        set_up(drm, host)
        host.app.call_later(2, lambda: host.app.create_task(drm.add(Resource("own", kind="feed", **URL))))

    check_handler(adding, "feed", **SHORT)
    with pytest.raises(AssertionError, match="no seed ran the handler"):
        check_handler(adding, "strict", **SHORT)


APP = ["--app", f"{__name__}:set_up"]


@pytest.mark.parametrize(
    ("arguments", "code", "printed"),
    [
        (["feed"], 1, "no seed ran the handler of 'feed'"),
        (["feed", "--fields", '{"url": "x"}'], 0, "0 failed"),
        (["feed", "--fields", '{"url": "x"}', "--profile", "calm", "sources"], 0, "profile sources never ran"),
        (["leaky", "--fields", '{"url": "x"}'], 1, """--kind leaky --fields '{"url": "x"}'"""),
    ],
)
def test_command_line(arguments, code, printed, capsys):
    assert simulate.main([*APP, "--seeds", "1", "--seconds", "3", "--kind", *arguments]) == code
    assert printed in capsys.readouterr().out


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ([], "require --app"),
        (["--profile", "messages"], "require --app"),
        ([*APP, "--fields", "url=x"], "must be a JSON object"),
        ([*APP, "--fields", "[]"], "must be a JSON object"),
    ],
)
def test_invalid_command_line(arguments, error, capsys):
    with pytest.raises(SystemExit):
        simulate.main(["--kind", "feed", *arguments])

    assert error in capsys.readouterr().err
