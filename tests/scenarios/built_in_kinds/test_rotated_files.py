"""Polls and webhooks follow their secret files without a failed request."""

import asyncio
import hmac
import shutil
from base64 import b64encode
from itertools import groupby, pairwise

import pytest
from aiohttp import web

from pydrm import HttpPoll, Webhook
from tests.handlers.webhook.customer import hook
from tests.scenarios.built_in_kinds.cluster import with_cluster

pytestmark = pytest.mark.slow


async def serve(cluster):
    seen = []

    async def respond(request):
        seen.append(request.headers.get("Authorization"))
        return web.Response()

    return f"http://{await cluster.serve_http(respond)}/", seen


@pytest.mark.parametrize("kind", ["poll", "webhook"])
@with_cluster
async def test_request_has_the_newest_value_that_is_not_empty(cluster, tmp_path, kind):
    (file := tmp_path / "token").write_text("first")
    (url, seen), headers = await serve(cluster), {"Authorization": f"{{file:{file}}}"}
    drm = await cluster.start_node(lambda drm: None, readable_directories=[tmp_path])
    await drm.add(
        HttpPoll("r", url=url, interval=20, headers=headers) if kind == "poll" else hook(url, headers=headers)
    )

    for number, following in enumerate(["second", "", "third", ""], 1):
        await drm.publish("orders", number)
        async with asyncio.timeout(25):
            while len(seen) < number:
                await asyncio.sleep(1)
        file.write_text(following)
        await asyncio.sleep(6)

    assert seen == ["first", "second", "second", "third"]
    assert cluster.records == []


@pytest.mark.parametrize("interval", [4, 10])
@with_cluster
async def test_rotation_keeps_the_schedule_and_the_cursor(cluster, tmp_path, interval):
    (file := tmp_path / "token").write_text("key-0")
    seen = []

    async def respond(request):
        seen.append((cluster.clock.now(), request.query["key"], int(request.query.get("after", 0))))
        file.write_text(f"key-{len(seen)}")
        return web.json_response(len(seen))

    async def following(response):
        return {"params": {"after": response.data}, "later": True}

    drm = await cluster.start_node(lambda drm: drm.on_message(following), readable_directories=[tmp_path])
    url = f"http://{await cluster.serve_http(respond)}/?key={{file:{file}}}"
    await drm.add(HttpPoll("r", url=url, interval=interval, decode="json", next_request="following"))
    await asyncio.sleep(8 * interval)

    times, keys, cursors = zip(*seen, strict=True)
    assert max(later - earlier for earlier, later in pairwise(times)) < 1.6 * interval
    assert len(seen) in (8, 9) and cursors == tuple(range(len(seen)))
    assert len(set(keys)) >= 4
    assert cluster.records == []


async def add_client(cluster, drm, kind, file):
    """Add a resource that sends the content of *file* every 2 s. Return the list of what the server has got."""
    (url, seen), headers = await serve(cluster), {"Authorization": f"{{file:{file}}}"}

    async def publish():
        while True:
            await drm.publish("orders", 1)
            await asyncio.sleep(2)

    if kind == "poll":
        await drm.add(HttpPoll("r", url=url, interval=2, headers=headers))
    else:
        await drm.add(hook(url, headers=headers))
        cluster.cleanups.callback(asyncio.create_task(publish()).cancel)
    return seen


def mount(volume, directory, value):
    """Update the file "token" as the kubelet does: swap the link `..data`, and delete the directory that it named."""
    directory.mkdir(parents=True)
    (directory / "token").write_text(value)
    data = volume / "..data"
    previous = data.resolve() if data.exists() else None
    (volume / "..data_tmp").symlink_to(directory)
    (volume / "..data_tmp").replace(data)
    if previous is None:
        (volume / "token").symlink_to("..data/token")
    else:
        shutil.rmtree(previous)


def changes(seen):
    return [value for value, _ in groupby(seen)]


@pytest.mark.parametrize("kind", ["poll", "webhook"])
@with_cluster
async def test_swapped_link_is_followed_only_within_readable_directories(cluster, tmp_path, kind):
    mount(volume := tmp_path / "volume", volume / "..1", "first")
    drm = await cluster.start_node(lambda drm: None, readable_directories=[volume])
    seen = await add_client(cluster, drm, kind, volume / "token")

    for directory, value in [(volume / "..2", "second"), (tmp_path / "other", "forbidden"), (volume / "..3", "third")]:
        await asyncio.sleep(9)
        mount(volume, directory, value)
    await asyncio.sleep(9)

    assert changes(seen) == ["first", "second", "third"]
    assert cluster.records == []


@pytest.mark.parametrize("kind", ["poll", "webhook"])
@with_cluster
async def test_each_manager_checks_a_shared_file_under_its_own_policy(cluster, tmp_path, kind):
    mount(volume := tmp_path / "volume", volume / "..1", "first")
    seen = []
    for name, readable in [("strict", volume), ("lenient", tmp_path)]:
        drm = await cluster.start_node(lambda drm: None, name, cluster=name, readable_directories=[readable])
        seen.append(await add_client(cluster, drm, kind, volume / "token"))
    await asyncio.sleep(9)

    mount(volume, tmp_path / "other", "second")
    await asyncio.sleep(9)

    assert list(map(changes, seen)) == [["first"], ["first", "second"]]
    assert cluster.records == []


@with_cluster
async def test_signing_key_is_rotated_through_two_files_without_a_rejection(cluster, tmp_path):
    old, new = b"o" * 32, b"n" * 32
    files, verified = [tmp_path / "a", tmp_path / "b"], []

    async def respond(request):
        signed = f"{request.headers['webhook-id']}.{request.headers['webhook-timestamp']}.{await request.text()}"
        signatures = {key: b64encode(hmac.digest(key, signed.encode(), "sha256")).decode() for key in (old, new)}
        verified.append({key for key, one in signatures.items() if one in request.headers["webhook-signature"]})
        return web.Response()

    drm, url = (
        await cluster.start_node(lambda drm: None, readable_directories=[tmp_path]),
        f"http://{await cluster.serve_http(respond)}/",
    )
    secrets = [f"{{file:{file}}}" for file in files]
    for keys in [(old, old), (new, old), (new, new)]:
        for file, key in zip(files, keys, strict=True):
            file.write_text(f"whsec_{b64encode(key).decode()}")
        await drm.add(Webhook("hook", url=url, topics="#", secrets=secrets, allow=["127.0.0.1/32"]))
        await asyncio.sleep(5)
        await drm.publish("orders", 1)
        await asyncio.sleep(1)

    assert verified == [{old}, {old, new}, {new}]


@with_cluster
async def test_rotation_does_not_repeat_the_response_at_the_position_of_a_hook(cluster, tmp_path):
    (file := tmp_path / "token").write_text("first")
    (url, seen), headers, reported = await serve(cluster), {"Authorization": f"{{file:{file}}}"}, []

    async def position(request):
        request.hold.resume_from({"params": {"after": 1}})

    async def store(response):
        reported.append(response.url)

    async def following(response):
        return {"params": {"after": 1}, "later": True}

    drm = await cluster.start_node(
        lambda drm: (drm.on_request(position), drm.on_message(store), drm.on_message(following)),
        readable_directories=[tmp_path],
    )
    await drm.add(
        HttpPoll(
            "r",
            url=url,
            interval=5,
            headers=headers,
            on_request="position",
            on_change="store",
            next_request="following",
        )
    )
    for value in ("second", "third", "third"):
        await asyncio.sleep(15)
        file.write_text(value)

    assert changes(seen) == ["first", "second", "third"]
    assert reported == [f"{url}?after=1"]
