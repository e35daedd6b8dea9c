"""
`Client`: changes and shows the resources of a cluster from a process that runs no node.
"""

from __future__ import annotations

import base64
import os
import re
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Self
from urllib.parse import quote, urlencode

from pydrm.client.api import PART_IDS_MAX, Applied, Budgets, Settings, Voters, Webhooks, id_of
from pydrm.client.connection import Address, Credentials
from pydrm.client.failover import OF_CLIENT, Nodes
from pydrm.errors import ConfigurationError, Unavailable
from pydrm.text.parsing import unquoted
from pydrm.text.timeouts import Timeout

if TYPE_CHECKING:
    from pydrm.core.state.records.resource import Json, Resource
    from pydrm.results import (
        AssignmentView,
        ClusterStatus,
        Delivered,
        Explanation,
        HistoryEntry,
        LeftRow,
        Plan,
        Publication,
        ReleaseRow,
        ResourceRow,
    )


ADMIN_DEFAULT = "http://127.0.0.1:8001"

# How long a node waits for news before it answers that there are none. Shorter than the time limits of most clients.
WATCH_WAIT_S = 4.0

# A node is asked again and again, so that another one can answer if it dies meanwhile.
_LOOK_AGAIN_S = 0.2
_ASK_S = 2.0

# A node needs a second to list 100,000 resources, and has to hand them over meanwhile.
_LISTING_PART_MAX = 0.2


class Client:
    """
    Asks the nodes of a cluster, over their admin API, from a process that runs none: a web worker or a script.

        with pydrm.Client() as client:
            client.add(Resource("btc", kind="websocket", url="wss://example.com/btc"))

    The methods have the names, arguments, results and errors of those of `ResourceManager`, and wait for the answer.
    All threads may use one client, and a forked child may go on with it. It keeps no connection between two calls.

    With several addresses, a client goes on to the next node if one does not answer. It does not repeat what would do
    harm if the first node has done it already: `send`, `reconnect`, `force_release`, `publish` without an `event_id`,
    and `webhooks.replay` raise Unavailable then.

    Args:
        admin: The admin API of one node, or of several: http://host:port, host:port or a port of this machine. Default:
            `PYDRM_ADMIN` in the environment, with commas between several, or http://127.0.0.1:8001.
        timeout: The time limit of each call that has none of its own: seconds, a timedelta, a text such as "5s", or
            None for the longest that nodes allow, ten minutes.
        token_file: A file with the token that the nodes ask for. Default: `PYDRM_ADMIN_TOKEN_FILE`.
        tls_cert, tls_key, tls_ca: PEM files for addresses with https://. Default: `PYDRM_TLS_CERT`, `PYDRM_TLS_KEY` and
            `PYDRM_TLS_CA`.

    Raises:
        ConfigurationError: An address is none, or a certificate comes without its key.
    """

    def __init__(
        self,
        admin: str | Iterable[str] | None = None,
        *,
        timeout: Timeout = 10,
        token_file: Path | str | None = None,
        tls_cert: Path | str | None = None,
        tls_key: Path | str | None = None,
        tls_ca: Path | str | None = None,
    ) -> None:
        credentials = Credentials(
            token_file=_path(token_file, "PYDRM_ADMIN_TOKEN_FILE"),
            cert=_path(tls_cert, "PYDRM_TLS_CERT"),
            key=_path(tls_key, "PYDRM_TLS_KEY"),
            ca=_path(tls_ca, "PYDRM_TLS_CA"),
        )
        self._nodes = Nodes(_addresses(admin), credentials, timeout=timeout)
        self.applied = Applied(self._nodes)
        self.budgets = Budgets(self._nodes)
        self.voters = Voters(self._nodes)
        self.settings = Settings(self._nodes)
        self.webhooks = Webhooks(self._nodes)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        """Do nothing: each call has closed its connection."""

    # --- changes -----------------------------------------------------------------------------------------------------

    def add(
        self,
        *resources: Resource | Iterable[Resource],
        timeout: Timeout = OF_CLIENT,
        on_progress: Callable[[str, int], object] | None = None,
    ) -> list[AssignmentView]:
        """
        Add *resources* to the cluster; return their assignments, as `ResourceManager.add` does.

        More than some thousand resources are sent in parts, after a node has checked all.

        Args:
            timeout: The time limit for each part.
            on_progress: Is called before and after each of several parts, with "checking" or "adding", and the number
                of resources for which that is done.

        Raises:
            InvalidResource: A definition does not fit its kind; nothing was added.
            Unavailable: No majority answered in time. Resources may still be added; repeat the call.
        """
        from pydrm.client.bulk_add import add_in_parts, views_in
        from pydrm.core.state.records.resource import flatten

        flat = flatten(resources)
        answers = add_in_parts(self._nodes, flat, timeout, on_progress, path="/v1/resources?assignments=true")
        return views_in(self._nodes, answers, [resource.id for resource in flat])

    def remove(self, *ids: str | Resource, timeout: Timeout = OF_CLIENT) -> list[str]:
        """
        Remove resources from the cluster; return the ids that it had. Safe to repeat.

        Raises:
            Unavailable: No majority answered in time. The resources may still be removed; repeat the call.
        """
        return self._for_each(ids, "remove", {}, timeout, if_repeated=True)

    def pause(self, *ids: str | Resource, reason: str = "", timeout: Timeout = OF_CLIENT) -> list[str]:
        """
        Leave resources without a holder until `resume`; return the ids that the cluster has. Safe to repeat.

        Args:
            reason: A text for people, shown with the resources.

        Raises:
            Unavailable: No majority answered in time. The resources may still be paused; repeat the call.
        """
        return self._for_each(ids, "pause", {"reason": reason}, timeout)

    def resume(self, *ids: str | Resource, timeout: Timeout = OF_CLIENT) -> list[str]:
        """
        End the pause or the quarantine of resources; return the ids that the cluster has. Safe to repeat.

        Raises:
            Unavailable: No majority answered in time. The resources may still be resumed; repeat the call.
        """
        return self._for_each(ids, "resume", {}, timeout)

    def force_release(self, id: str | Resource, *, reason: str, timeout: Timeout = OF_CLIENT) -> None:
        """
        Take a resource from a holder that does not close it. Another node may open it while the old one still has it.

        Args:
            reason: A text for people, shown by `audit`.

        Raises:
            ClusterRefused: The cluster has no such resource (reason "not-found"), or it has no holder or a new one
                ("stale").
            Unavailable: No majority answered in time. The resource may still be released.
        """
        asked = {"id": id_of(id), "reason": reason}
        self._nodes.post("/v1/resources/release", asked, timeout, may_repeat=False)

    def reconnect(self, id: str | Resource, *, reason: str = "", timeout: Timeout = OF_CLIENT) -> None:
        """
        Have the holder of a resource close its connection and open another one.

        Args:
            reason: A text for people, shown with the resource.

        Raises:
            ClusterRefused: Nothing was closed; `ResourceManager.reconnect` lists the reasons.
            Unavailable: The holder did not answer in time. It may still open another connection.
        """
        asked = {"id": id_of(id), "reason": reason}
        self._nodes.post("/v1/resources/reconnect", asked, timeout, may_repeat=False)

    def publish(
        self, topic: str, payload: bytes | str | Json, *, event_id: str | None = None, timeout: Timeout = OF_CLIENT
    ) -> Publication:
        """
        Publish an event: the cluster delivers it to each webhook whose topics match.

        Args:
            topic: Words with dots between them, such as "orders.created".
            payload: Bytes, a string, or JSON values; at most 262,144 bytes.
            event_id: The id that receivers get. With one, the call is safe to repeat; `pydrm.event_id` makes it.

        Raises:
            ConfigurationError: The topic, the payload or the id cannot be used; nothing was published.
            ClusterRefused: The cluster has no room for the event (reason "full"), or too many webhooks match
                ("invalid").
            Unavailable: No majority answered in time. The event may still be published; repeat the call if it has an
                *event_id*.
        """
        from pydrm.results import Publication

        event: dict[str, object] = {"topic": topic, "payload": payload, "event_id": event_id}
        if isinstance(payload, (bytes, bytearray, memoryview)):
            event |= {"payload": None, "base64": base64.b64encode(payload).decode()}
        answer = self._nodes.post("/v1/events", event, timeout, may_repeat=event_id is not None)
        return Publication(**answer.value)

    def send(self, id: str | Resource, data: str | bytes, *, timeout: Timeout = OF_CLIENT) -> Delivered:
        """
        Send *data* over the connection that the holder of a resource has open; return the holder and its token.

        Args:
            data: At most 1 MiB; a str is sent as text, bytes as binary.

        Raises:
            ClusterRefused: Nothing was sent; `ResourceManager.send` lists the reasons.
            Unavailable: The holder did not answer in time. If `unsent` is true, nothing was sent; otherwise *data* may
                have been sent.
        """
        from pydrm.results import Delivered

        if not isinstance(data, (str, bytes)):
            raise ConfigurationError(f"must be str or bytes, not {type(data).__name__}", field="data")
        value = {"text": data} if isinstance(data, str) else {"base64": base64.b64encode(data).decode()}
        answer = self._nodes.post("/v1/send", {"id": id_of(id), **value}, timeout, may_repeat=False)
        return Delivered(**answer.value)

    # --- maintenance -------------------------------------------------------------------------------------------------

    def cordon(self, node: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Have a node get nothing new until `uncordon`, also after restarts. It keeps its resources. Safe to repeat.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be cordoned; repeat the call.
        """
        self._nodes.post("/v1/nodes/cordon", {"name": node}, timeout)

    def uncordon(self, node: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Let a node get resources again. Safe to repeat.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The cordon may still end; repeat the call.
        """
        self._nodes.post("/v1/nodes/uncordon", {"name": node}, timeout)

    def drain(
        self,
        node: str,
        *,
        timeout: Timeout = OF_CLIENT,
        on_progress: Callable[[int], object] | None = None,
    ) -> list[LeftRow]:
        """
        Cordon a node, and have it hand over its resources, while its process goes on. Safe to repeat.

        Return when it holds nothing, when nothing more can be moved, or when *timeout* is over.

        Args:
            on_progress: Is called now and then with the number of resources that the node still holds.

        Returns:
            The resources that the node still holds, and why.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"), or a node is too old ("unsupported").
            Unavailable: No majority answered in time. The node may still be drained; repeat the call.
        """
        deadline_s = time.monotonic() + self._nodes.seconds_of(timeout)
        left = self._begin_drain(node, deadline_s)
        pause_s = _LOOK_AGAIN_S
        while any(row["goes_on"] for row in left) and time.monotonic() < deadline_s:
            if on_progress is not None:
                on_progress(len(left))
            time.sleep(min(pause_s, max(deadline_s - time.monotonic(), 0.0)))
            asked_at_s = time.monotonic()
            left = self.left_at(node)
            pause_s = max(_LOOK_AGAIN_S, (time.monotonic() - asked_at_s) / _LISTING_PART_MAX)
        return left

    def _begin_drain(self, node: str, deadline_s: float) -> list[LeftRow]:
        while True:
            left_s = deadline_s - time.monotonic()
            try:
                answer = self._nodes.post("/v1/nodes/drain", {"name": node}, min(left_s, _ASK_S))
            except Unavailable as error:
                if error.unsent or left_s <= _ASK_S:
                    raise
            else:
                left: list[LeftRow] = answer.value["left"]
                return left

    def left_at(self, node: str) -> list[LeftRow]:
        """Return the resources that a drained node still holds, and why, as the node that is asked knows it."""
        rows: list[LeftRow] = self._nodes.get(f"/v1/nodes/left?{urlencode({'name': node})}")
        return rows

    def move(self, id: str | Resource, node: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Have a node hold a resource. Safe to repeat.

        Returns when that is decided; the present holder keeps the resource until *node* is ready to open it.

        Raises:
            ClusterRefused: The node may not hold it; `ResourceManager.move` lists the reasons.
            Unavailable: No majority answered in time. The resource may still be moved; repeat the call.
        """
        self._nodes.post("/v1/resources/move", {"id": id_of(id), "node": node}, timeout)

    def plan(self, *, without: str) -> Plan:
        """
        Tell which resources a node hands over when it stops, how long that takes, and whether it is safe now.

        Raises:
            ClusterRefused: There is no such node (reason "not-found").
        """
        plan: Plan = self._nodes.get(f"/v1/plan?{urlencode({'without': without})}")
        return plan

    def balance(self, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Give each node its share of the resources now, and not when no node has joined for `even_after`.

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"): then each node gets its share when it joins.
            Unavailable: No majority answered in time. Resources may still be moved; repeat the call.
        """
        self._nodes.post("/v1/balance", {}, timeout)

    def forget_node(self, name: str, *, timeout: Timeout = OF_CLIENT) -> None:
        """
        Drop a node without a vote that has left from the list of nodes. It may come back.

        Raises:
            ClusterRefused: There is no such node (reason "not-found"); or it runs, has a vote, or may still have
                resources open ("invalid").
            Unavailable: No majority answered in time. The node may still be dropped; repeat the call.
        """
        self._nodes.post("/v1/nodes/forget", {"name": name}, timeout, is_done_if="not-found")

    def finish_upgrade(self, *, timeout: Timeout = OF_CLIENT) -> int:
        """
        Put the newest protocol that all nodes can apply in force now, and return its number. Safe to repeat.

        Raises:
            ClusterRefused: A node is too old (reason "unsupported"); the error names it.
            Unavailable: No majority answered in time. The protocol may still come into force; repeat the call.
        """
        return int(self._nodes.post("/v1/upgrade/finish", {}, timeout).value["protocol"])

    # --- queries -----------------------------------------------------------------------------------------------------

    def get(self, id: str | Resource) -> Resource | None:
        """Return the definition of a resource; None if there is none, or it is being removed."""
        from pydrm.core.state.records.resource import Resource

        found = self._nodes.get(f"/v1/resources/definition?id={quote(id_of(id), safe='')}")["definition"]
        return None if found is None else Resource.from_dict(found)

    def resources(self) -> list[ResourceRow]:
        """Return all resources, sorted by id, as the node that is asked knows them."""
        rows: list[ResourceRow] = self._nodes.get("/v1/resources")
        return rows

    def compare(
        self, *resources: Resource | Iterable[Resource], timeout: Timeout = OF_CLIENT
    ) -> dict[str, list[str] | None]:
        """
        Return how *resources* differ from those of the cluster, and change nothing.

        Returns:
            By id the names of the fields that differ; None for a resource that the cluster lacks. A resource that does
            not differ is left out.

        Raises:
            InvalidResource: A definition does not fit its kind.
            ClusterRefused: The node is of an older version, which cannot compare (reason "not-found").
        """
        from pydrm.client.bulk_add import compare_in_parts

        return compare_in_parts(self._nodes, resources, timeout)

    def history(
        self, id: str | Resource | None = None, *, after: int | None = None, since: float | None = None
    ) -> list[HistoryEntry]:
        """Return the history of a resource, or of all, the oldest entry first; see `ResourceManager.history`."""
        return self._history(id, after=after, since=since)

    def watch(self, id: str | Resource | None = None, *, after: int | None = None) -> Iterator[HistoryEntry]:
        """
        Yield new entries of the history of a resource, or of all, until you stop it.

        If the node dies, the client goes on at the next one, with nothing missing and nothing twice.

        Args:
            after: The `number` of the last entry that you have seen. None: begin now.

        Raises:
            Unavailable: No node answers.
        """
        if after is None:
            after = max((entry["number"] for entry in self._history(None)), default=0)
        while True:
            for entry in self._history(id, after=after, wait=WATCH_WAIT_S):
                after = entry["number"]
                yield entry

    def _history(self, id: str | Resource | None, **query: float | None) -> list[HistoryEntry]:
        given = {"id": None if id is None else id_of(id), **query}
        wanted = urlencode({name: value for name, value in given.items() if value is not None})
        entries: list[HistoryEntry] = self._nodes.get(f"/v1/history?{wanted}")
        return entries

    def why(self, id: str | Resource) -> Explanation:
        """
        Explain which node holds a resource and why, why it is not open, and how to change that.

        Raises:
            ClusterRefused: There is no such resource (reason "not-found").
        """
        found: Explanation = self._nodes.get(f"/v1/resources/why?{urlencode({'id': id_of(id)})}")
        return found

    def audit(self) -> list[ReleaseRow]:
        """Return the releases by force, the oldest first. The cluster keeps the newest 1,000."""
        rows: list[ReleaseRow] = self._nodes.get("/v1/audit")
        return rows

    def status(self) -> ClusterStatus:
        """Return how the node that is asked sees the cluster, as `pydrm status --json` prints it."""
        seen: ClusterStatus = self._nodes.get("/v1/status")
        return seen

    def _for_each(
        self,
        ids: Sequence[str | Resource],
        verb: str,
        more: Mapping[str, str],
        timeout: Timeout,
        *,
        if_repeated: bool = False,
    ) -> list[str]:
        """
        Return those of *ids* that the cluster had.

        Args:
            if_repeated: After a second try, count those as had that the cluster does not have: the first one may have
                removed them.
        """
        wanted = list(dict.fromkeys(map(id_of, ids)))
        done: set[str] = set()
        for start in range(0, len(wanted), PART_IDS_MAX):
            part = wanted[start : start + PART_IDS_MAX]
            answer = self._nodes.post(f"/v1/resources/{verb}?missing=skip", {"ids": part, **more}, timeout)
            # A node of an older version has refused the request if it lacks any.
            done.update(part if if_repeated and answer.is_second else answer.value.get("ids", part))
        return [id for id in wanted if id in done]


def _addresses(admin: str | Iterable[str] | None) -> list[Address]:
    if admin is None:
        admin = unquoted(os.environ.get("PYDRM_ADMIN", "")) or ADMIN_DEFAULT
    texts = re.split(r"[,;\s]+", admin) if isinstance(admin, str) else admin
    found = [Address.read(text) for text in texts if text]
    if not found:
        raise ConfigurationError("must have the address of a node", field="admin")
    return found


def _path(given: Path | str | None, variable: str) -> Path | None:
    text = unquoted(os.environ.get(variable, "")) if given is None else str(given)
    return Path(text).expanduser() if text else None
