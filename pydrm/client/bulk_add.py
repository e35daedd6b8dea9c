"""Adds resources to a cluster, or compares them with those that it has; many of them in several requests."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any

from pydrm.client.failover import Nodes
from pydrm.core.state.records.resource import Json, Resource, flatten
from pydrm.errors import ClusterRefused, DrmError, InvalidResource
from pydrm.results import AssignmentView
from pydrm.system.log import event, get_logger
from pydrm.text.timeouts import Timeout

logger = get_logger("pydrm.client")

# The size of one request: a node reads it in some hundredths of a second.
PART_MAX = 2000
PART_BYTES_MAX = 1024 * 1024

Resources = Iterable[Resource | Iterable[Resource]]


def add_in_parts(
    nodes: Nodes,
    resources: Resources,
    timeout: Timeout,
    on_progress: Callable[[str, int], object] | None,
    *,
    path: str = "/v1/resources",
) -> list[dict[str, Any]]:
    """Send *resources* to *path*, after a node has checked all of them; return the answers."""
    parts = list(_parts(resources))
    count = sum(map(len, parts))
    report = on_progress if on_progress is not None and len(parts) > 1 else _report_nothing
    if len(parts) > 1:
        report("checking", 0)
        # A node of an older version has no such route, and checks each part when it is added.
        with suppress(ClusterRefused):
            for done, _ in _each("/v1/resources/compare", parts, nodes, timeout):
                report("checking", done)
    answers = []
    done = 0
    try:
        for done, answer in _each(path, parts, nodes, timeout):
            answers.append(answer)
            for remark in answer.get("remarks", ()):
                logger.warning("%s", remark, extra=event("client.remark"))
            report("adding", done)
    except DrmError as error:
        if done:
            error.args = (f"{error}; {done} of {count} resources were added before, so repeat it",)
        raise
    return answers


def compare_in_parts(nodes: Nodes, resources: Resources, timeout: Timeout) -> dict[str, list[str] | None]:
    """Compare *resources* with those of the cluster, as `Client.compare` does."""
    differing: dict[str, list[str] | None] = {}
    try:
        for _, answer in _each("/v1/resources/compare", list(_parts(resources)), nodes, timeout):
            differing |= dict.fromkeys(answer["new"]) | answer["changed"]
    except ClusterRefused as error:
        message = "the node is of an older version, which cannot compare; ask one of this version"
        raise ClusterRefused(message, reason=error.reason) from error
    return differing


def _report_nothing(doing: str, done: int) -> None:
    pass


def _each(
    path: str, parts: Sequence[Sequence[object]], nodes: Nodes, timeout: Timeout
) -> Iterator[tuple[int, dict[str, Any]]]:
    """Send each part to *path*; yield how many resources were sent up to now, and the answer."""
    done = 0
    for part in parts:
        answer = nodes.post(path, part, timeout).value
        done += len(part)
        yield done, answer


def _parts(resources: Resources) -> Iterator[list[dict[str, Json]]]:
    """Cut *resources* into parts of which each fits into one request. Raises InvalidResource."""
    part: list[dict[str, Json]] = []
    size = 0
    seen = set()
    for resource in flatten(resources):
        if not isinstance(resource, Resource):
            raise InvalidResource(f"must be a Resource, not {resource!r}", resource=repr(resource)[:40], field="id")
        if resource.id in seen:
            raise InvalidResource("is given twice in one call", resource=resource.id, field="id")
        seen.add(resource.id)
        definition = resource.to_dict()
        bytes_more = len(json.dumps(definition))
        if part and (len(part) == PART_MAX or size + bytes_more > PART_BYTES_MAX):
            yield part
            part, size = [], 0
        part.append(definition)
        size += bytes_more
    if part:
        yield part


def views_in(nodes: Nodes, answers: Sequence[Mapping[str, Any]], ids: Iterable[str]) -> list[AssignmentView]:
    """Return the assignments in *answers*, which are those for the resources with *ids*."""
    if all("assignments" in answer for answer in answers):
        return [AssignmentView(**view) for answer in answers for view in answer["assignments"]]
    # A node of an older version answers only how many it has added.
    rows = {row["id"]: row for row in nodes.get("/v1/resources")}
    names = ("state", "holder", "token", "detail", "next_try")
    return [AssignmentView(id, 0, **{name: rows[id][name] for name in names}) for id in ids if id in rows]
