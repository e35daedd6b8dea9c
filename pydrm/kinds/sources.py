"""`HttpSource` and `FileSource`: lists of further resources, which one node fetches."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, TypedDict, Unpack

from pydrm.core.state.records.resource import Json
from pydrm.kinds.described import DescribedResource, Payload


class SourceFields(TypedDict, total=False):
    """
    The fields that every source may have.

    Attributes:
        defaults: Fields that an entry has unless it sets them itself.
        poll: Seconds between two fetches. 0: one fetch for each holder; not for files. Default: 60; of files: 1.
        max_retry: Seconds for which a node that cannot fetch keeps trying before that counts as one failure. After
            `give_up_after` failures another node tries. Default: 60.
        on_missing: "keep": resources that are missing in the list stay. Default: "remove".
        max_shrink: The part of what it owns that one fetch may remove, 0 to 1. Default: 0.5.
        allow_empty: Whether an empty list is believed. Default: False.
        allow_secrets: Whether entries may refer to secrets. The author of the list could have them sent anywhere.
            `defaults` may always refer to them, but an entry's own `url` replaces that of `defaults`, and then gets the
            secrets in its other fields. Default: False.
        weight, budget, priority, give_up_after, requires, apart: As for every resource.
    """

    defaults: Mapping[str, Json]
    poll: float
    max_retry: float
    on_missing: Literal["remove", "keep"]
    max_shrink: float
    allow_empty: bool
    allow_secrets: bool
    weight: int
    budget: str
    priority: int
    give_up_after: int
    requires: Mapping[str, str]
    apart: str


class HttpSource(DescribedResource):
    """
    A list of resources that a web server has.

    Args:
        url: May contain `{id}`, `{node}`, `{token}` and secrets. A secret right after `=` is percent-encoded, apart
            from each `%XX` in it.
        method: The method of the request. Default: "GET".
        headers: May contain the same as `url`.
        body: May contain secrets. A body that is no text is sent as JSON.
        list: Where the list is in the answer, such as "result.items". An answer that is a list needs none. Default:
            "data".
        next: Where the answer names the next page, such as "paging.next". Default: the header `Link`.
        cursor: The query parameter for the value at `next`, if that is no url.
        timeout: Seconds for each page. Default: 10.
        max_bytes: For all pages together, unpacked. Default: 16 MiB.
        max_pages: More is an error: a part of a list is never taken for the whole. Default: 100.
        tls_ca: A PEM file of the CAs to trust instead of the system's; an absolute path on the holder.
        proxy: The url of a proxy, a template; or "env" for the one that the environment names. Default: none.
    """

    __slots__ = ()

    KIND = "source.http"
    COMMON = SourceFields

    def __init__(
        self,
        id: str,
        *,
        url: str,
        method: str | None = None,
        headers: Mapping[str, str] | None = None,
        body: Payload | None = None,
        list: str | None = None,
        next: str | None = None,
        cursor: str | None = None,
        timeout: float | None = None,
        max_bytes: int | None = None,
        max_pages: int | None = None,
        tls_ca: str | None = None,
        proxy: str | None = None,
        **common: Unpack[SourceFields],
    ) -> None:
        self._describe(locals())


class FileSource(DescribedResource):
    """
    A list of resources in a file.

    Args:
        path: Absolute. Any node may get the source, so the file has to be the same on all.
        list: Where the list is in the file. A file that is a list needs none. Default: "data".
        format: "json", "toml" or "yaml". YAML needs `pip install 'pydrm[yaml]'`, and its aliases may stand for
            100,000 values in all, or as many as the file has bytes. Default: by the name of the file.
        max_bytes: The size of the file. Default: 64 MiB.
    """

    __slots__ = ()

    KIND = "source.file"
    COMMON = SourceFields

    def __init__(
        self,
        id: str,
        *,
        path: str,
        list: str | None = None,
        format: Literal["json", "toml", "yaml"] | None = None,
        max_bytes: int | None = None,
        **common: Unpack[SourceFields],
    ) -> None:
        self._describe(locals())
