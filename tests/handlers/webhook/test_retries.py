"""Retries of a webhook: its own schedule, rotated secrets, redirects, and discarding what has failed."""

import pytest
from aiohttp import web

from pydrm import ResourceManager, Webhook
from pydrm.errors import InvalidResource
from pydrm.handlers.fields.reader import FieldReader
from pydrm.handlers.webhook import judge
from pydrm.handlers.webhook.schedule import delay_s
from pydrm.handlers.webhook.subscription import WebhookSubscription
from tests.handlers.webhook.deliveries import OTHER_SECRET, SECRET, dead, delivered, hook, run, statuses, verified
from tests.support.waiting import until


def typed(**fields) -> Webhook:
    return Webhook("hook", url="https://example.com/", topics="t", secret=SECRET, **fields)


def test_own_schedule_takes_seconds_and_durations():
    schedule = WebhookSubscription.of(FieldReader(typed(retry_schedule=(10, "5m", "1d")))).retry_schedule

    assert [delay_s(tries, 0.5, schedule) for tries in (1, 2, 3, 4)] == [10, 300, 86_400, None]


@pytest.mark.parametrize("value", [5, "5m", [0], [-1], ["2d"], [None], [True], [[1]], ["soon"], [1] * 101])
def test_invalid_schedule_is_rejected(value):
    with pytest.raises(InvalidResource, match=r"retry_schedule.*a list of up to 100 delays"):
        ResourceManager(cluster="c", node="a").validate(typed(retry_schedule=value))


@pytest.mark.parametrize("retries", [0, 2])
def test_delivery_is_a_dead_letter_after_its_schedule_and_can_be_discarded(retries):
    async def scenario(drm, receiver):
        receiver.answer = statuses(500)
        await drm.add(hook(receiver, retry_schedule=[0.01] * retries))
        for id in ("e1", "e2"):
            await drm.publish("orders", 1, event_id=id)
        await until(lambda: len(dead(drm)) == 2)

        assert sorted(receiver.ids) == ["e1"] * (retries + 1) + ["e2"] * (retries + 1)
        assert await drm.webhooks.discard("hook", event_ids=["e2"]) == 1
        assert [one.event_id for one in await drm.webhooks.failed()] == ["e1"]
        assert (await drm.webhooks.discard(), drm.status()["event_store"]["events"]) == (1, 0)

    run(scenario)


@pytest.mark.parametrize("meanwhile", [None, "", "half a key"])
def test_retry_reads_all_secrets_again(tmp_path, monkeypatch, meanwhile):
    """A secret that is missing or invalid for a moment neither uses up an attempt nor pauses the webhook."""
    monkeypatch.setattr(judge, "_HOOK_RETRY_MAX_S", 0.05)
    key, token, path = (tmp_path / name for name in ("key", "token", "path"))

    def write(*values):
        for file, value in zip((key, token, path), values, strict=True):
            file.write_text(value)

    async def scenario(drm, receiver):
        async def response(received):
            if received.headers["token"] == "new-token":
                return web.Response()
            write(OTHER_SECRET if meanwhile is None else meanwhile, "new-token", "new-path")
            return web.Response(status=401)

        errors = []

        @drm.on_attempt
        async def note(attempt):
            errors.append(attempt.origin)
            if attempt.origin == "app":
                key.write_text(OTHER_SECRET)

        write(SECRET, "old-token", "old-path")
        receiver.answer = response
        secrets = {"secret": f"{{file:{key}}}", "headers": {"Token": f"{{file:{token}}}"}, "url_secrets": True}
        await drm.add(hook(receiver, url=f"{receiver.url}/{{file:{path}}}", retry_schedule=[0.01], **secrets))
        await drm.publish("orders", 7)
        await delivered(drm)

        old, new = receiver.received
        assert (verified(old), verified(new, OTHER_SECRET)) == (7, 7)
        assert (old.path, new.path) == ("/hook/old-path", "/hook/new-path")
        assert ("app" in errors) == (meanwhile is not None)

    run(scenario)


@pytest.mark.parametrize(
    ("location", "target"),
    [("https://www.example.com/new?key=1", "https://www.example.com/new"), ("/hook/very-secret-path/", "{env:SLUG}/")],
)
def test_rejected_redirect_names_its_target_without_secrets(location, target, monkeypatch):
    monkeypatch.setenv("SLUG", "very-secret-path")

    async def scenario(drm, receiver):
        receiver.answer = lambda received: web.Response(status=308, headers={"Location": location})
        await drm.add(hook(receiver, url=receiver.url + "/{env:SLUG}", url_secrets=True, retry_schedule=[]))
        await drm.publish("orders", 1)
        await until(lambda: dead(drm))

        [reason] = dead(drm)
        assert reason.startswith("answered with HTTP status 308, a redirect to http")
        assert reason.endswith(f"{target}, which is not followed")

    run(scenario)
