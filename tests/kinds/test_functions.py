"""Functions in place of names, and the errors that a typed class leaves to `add`."""

import copy
import functools
import pickle
import uuid

import pytest

from pydrm import (
    HttpPoll,
    HttpStream,
    InvalidResource,
    RedisPubsub,
    RedisStream,
    Resource,
    ResourceManager,
    Webhook,
    Websocket,
)

FEED = functools.partial(Websocket, "a", url="ws://feed.test/")
POLL = functools.partial(HttpPoll, "a", url="http://api.test/", interval=5, on_change="other")
STREAM = functools.partial(HttpStream, "a", url="http://api.test/")


def configure(resource):
    ResourceManager(cluster="shop", node="a", resources=[resource])


@pytest.fixture
def drm():
    drm = ResourceManager(cluster="shop", node="a", data_dir=":memory:")
    drm.on_message("other")(lambda message: None)
    return drm


@pytest.mark.parametrize(
    ("make", "field", "decorator"),
    [
        (FEED, "on_message", "on_message"),
        (FEED, "on_connect", "on_connect"),
        (POLL, "on_change", "on_message"),
        (POLL, "on_response", "on_message"),
        (POLL, "next_request", "on_message"),
        (POLL, "on_request", "on_request"),
        (STREAM, "on_message", "on_message"),
        (STREAM, "on_connect", "on_connect"),
        (functools.partial(RedisStream, "a", url="redis://r.test", streams="s"), "on_message", "on_message"),
        (functools.partial(RedisPubsub, "a", url="redis://r.test", channels="c"), "on_message", "on_message"),
        (functools.partial(Webhook, "a", url="https://hook.test/", topics="t"), "on_request", "on_request"),
    ],
)
def test_function_is_stored_as_its_registered_name(drm, make, field, decorator):
    async def function(argument): ...

    with pytest.raises(InvalidResource, match=f"function is not registered; put @drm.{decorator} above") as raised:
        drm.validate(make(**{field: function}))
    getattr(drm, decorator)("former_name")(function)

    drm.validate(make(**{field: function}))
    assert make(**{field: function}) == make(**{field: "former_name"})
    assert raised.value.field == field


def test_function_of_another_decorator_is_rejected(drm):
    @drm.on_request
    async def add_token(request): ...

    with pytest.raises(InvalidResource, match=r"with @drm\.on_request, but this field needs @drm\.on_connect"):
        drm.validate(FEED(on_connect=add_token))


def test_wrapper_of_a_registered_function_is_rejected(drm):
    """It has the same name, but the holder would call the function without the wrapper."""

    @functools.cache
    @drm.on_message
    def on_trade(message): ...

    with pytest.raises(InvalidResource, match="above the function and its other decorators"):
        drm.validate(FEED(on_message=on_trade))


def test_bound_method_is_accepted_under_its_own_name(drm):
    class Book:
        async def update(self, message): ...

    first, second = Book(), Book()
    drm.on_message(first.update)
    drm.on_message("second")(second.update)

    drm.validate(FEED(on_message=first.update))
    with pytest.raises(InvalidResource, match="is registered as 'second'; pass that name"):
        drm.validate(FEED(on_message=second.update))


def test_function_with_two_names_is_rejected_if_their_options_differ(drm):
    @drm.on_message("second")
    @drm.on_message("first")
    async def save(message): ...

    drm.validate(FEED(on_message=save))
    drm.on_message("lossy", on_error="skip")(save)

    with pytest.raises(InvalidResource, match="'second' and 'lossy', with different options; pass one of those names"):
        drm.validate(FEED(on_message=save))
    drm.validate(FEED(on_message="lossy"))


def test_replace_takes_and_keeps_functions(drm):
    async def other(message): ...

    replaced = copy.replace(copy.replace(FEED(), on_message=other), queue=4)

    assert replaced == Resource("a", kind="websocket", url="ws://feed.test/", on_message="other", queue=4)
    with pytest.raises(InvalidResource, match="other is not registered"):
        drm.validate(replaced)
    drm.validate(copy.replace(replaced, on_message="other"))


@pytest.mark.parametrize(
    ("id", "fields", "field"),
    [
        ("a\u200b", {}, "id"),
        (None, {}, "id"),
        ("a", {"weight": 0}, "weight"),
        ("a", {"values": {"account": uuid.UUID(int=1)}}, "account"),
        ("a", {"values": {"url": "ws://other.test/"}}, "url"),
        ("a", {"values": {1: "one"}}, "values"),
        ("a", {"values": ["one"]}, "values"),
    ],
)
def test_invalid_value_is_rejected_when_the_resource_is_used(drm, id, fields, field):
    resource = Websocket(id, url="ws://feed.test/", **fields)

    for use in (drm.validate, Websocket.to_dict, pickle.dumps, configure):
        with pytest.raises(InvalidResource) as raised:
            use(resource)
        assert raised.value.field == field


def test_plain_resource_leaves_its_invalid_value_to_add_too(drm):
    resource = Resource("a", kind="websocket", url="ws://feed.test/", account=uuid.UUID(int=1))

    with pytest.raises(InvalidResource, match="must be a JSON value, not UUID"):
        drm.validate(resource)
