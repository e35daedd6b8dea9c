"""`RedisStream` and `RedisPubsub`: what one node reads from a Redis server."""

from __future__ import annotations

from typing import Literal, Unpack

from pydrm.kinds.described import CommonFields, DescribedResource, Texts


class RedisStream(DescribedResource):
    """
    Streams of a Redis server that one node reads. Needs `pip install 'pydrm[redis]'`.

    Args:
        url: `redis://` or `rediss://` (TLS), `[user[:password]@]host[:port][/database]`; a template.
        streams: One name or a list, at most 16; templates.
        username: A template. Default: from the url.
        password: A template. Default: from the url.
        start: Where a resource without a position begins. "$": with new entries. "0": with the oldest. An entry's id:
            after that one. Default: "$".
        on_message: The name of the callback. It gets an `Entry`: a `Message` with `data` (field names and values),
            `stream` and `entry_id`.
        decode: "bytes", "text" or "json": the form of the values. Default: "bytes".
        count: How many entries are requested at once. Default: 100.
    """

    __slots__ = ()

    KIND = "redis_stream"

    def __init__(
        self,
        id: str,
        *,
        url: str,
        streams: Texts,
        username: str | None = None,
        password: str | None = None,
        start: str | None = None,
        on_message: str | None = None,
        decode: Literal["bytes", "text", "json"] | None = None,
        count: int | None = None,
        **common: Unpack[CommonFields],
    ) -> None:
        self._describe(locals())


class RedisPubsub(DescribedResource):
    """
    Channels and patterns of a Redis server that one node subscribes to. Needs `pip install 'pydrm[redis]'`.

    Args:
        url: `redis://` or `rediss://` (TLS), `[user[:password]@]host[:port][/database]`; a template.
        username: A template. Default: from the url.
        password: A template. Default: from the url.
        channels: One or a list; templates. At least one channel, pattern or sharded channel is needed.
        patterns: The same, for patterns.
        sharded: The same, for sharded channels (Redis 7).
        on_message: The name of the callback. It gets a `ChannelMessage`: a `Message` with `channel` and `pattern`.
        decode: "bytes", "text" or "json": the form of `data`. Default: "bytes".
        queue: How many messages may wait for the callback. Then the oldest is dropped, which is counted, and logged
            once. Default: 1000.
    """

    __slots__ = ()

    KIND = "redis_pubsub"

    def __init__(
        self,
        id: str,
        *,
        url: str,
        username: str | None = None,
        password: str | None = None,
        channels: Texts | None = None,
        patterns: Texts | None = None,
        sharded: Texts | None = None,
        on_message: str | None = None,
        decode: Literal["bytes", "text", "json"] | None = None,
        queue: int | None = None,
        **common: Unpack[CommonFields],
    ) -> None:
        self._describe(locals())
