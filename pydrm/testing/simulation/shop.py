"""
An app that starts publishing while its cluster is still forming.

Some webhooks are configured, and a source lists the others. The app tells the receiver which webhooks each
acknowledged event was meant for, and `SimReceiver.problems` checks that none is lost silently.

With small limits, the event store drops events. It counts them by webhook, so a counted drop could excuse another loss.
With the real limits it never fills up, and each event is accounted for by its id.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from random import Random
from typing import Any
from unittest import mock

from pydrm.agent.events import store_log
from pydrm.core.decide import event_store
from pydrm.core.state.records import events
from pydrm.core.state.records.resource import Resource
from pydrm.errors import Temporary
from pydrm.manager.manager import ResourceManager
from pydrm.testing.simulation.cluster import SimulatedCluster
from pydrm.testing.simulation.host import SimHost
from pydrm.testing.simulation.listing import SimListing, SimOrigin

__all__ = ["Shop"]

# The webhooks of each topic. No topic mixes the two types: after a failed first fetch, listed ones would miss events.
_TOPICS = {
    "configured.all": ("configured1", "configured2", "configured3"),
    "configured.1": ("configured1",),
    "listed.all": ("listed1", "listed2"),
    "listed.1": ("listed1",),
}
_WEBHOOKS = sorted({id for ids in _TOPICS.values() for id in ids})

# Each run lowers one of the first three, because the lowest would hide the others.
_STORE_LIMITS = (("EVENTS_MAX", 12), ("DELIVERIES_MAX", 16), ("PAYLOADS_BYTES_MAX", 1000))
_OTHER_LIMITS = {"DEAD_MAX": 5, "BACKLOG_MAX": 4, "PUBLISHED_MAX": 20}

_REJECTIONS = (301, 307, 404, 410, 410, 500)

_FORMING_S = 10.0


class _Hooks(SimListing):
    """The listed webhooks. The first fetches are slow, and may fail."""

    failures = 0

    async def ask(self, known: object) -> tuple[int, Sequence[Any]]:
        await asyncio.sleep(self.late_s * self._random.random())
        if self.failures:
            self.failures -= 1
            raise Temporary("the list is down")
        return 0, [_webhook(id).to_dict() for id in _WEBHOOKS if id.startswith("listed")]


class Shop:
    """
    Pass `settings` and `set_up` to a cluster, and run it inside `running`. The other methods are actions of a profile.

    Args:
        may_drop: Whether to lower the limits of the event store.
    """

    def __init__(self, seed: int, *, may_drop: bool = True) -> None:
        self._may_drop = may_drop
        self._seed, self._random = seed, Random(seed + 4)
        self._hooks = _Hooks(lambda _: None, Random(seed + 5))
        self._hooks.late_s, self._hooks.failures = 2.0, self._random.choice([0, 0, 2])
        self._published = 0
        self.settings = {
            "resources": [_webhook(id) for id in _WEBHOOKS if id.startswith("configured")],
            "sources": [Resource("hooks", kind="source.hooks", poll=5, allow_secrets=True)],
        }

    def set_up(self, manager: ResourceManager, host: SimHost) -> None:
        assert host._third_party is not None
        manager._sources.install("hooks", SimOrigin(self._hooks, host._third_party, host))

    @contextmanager
    def running(self, cluster: SimulatedCluster) -> Iterator[None]:
        """
        Set the limits, and give the receiver the event store's warnings even if logging is disabled.

        Publishing starts at once, but the block is entered only when the protocol is active. A cluster that loses a
        voter before then doesn't wait for the source's first list.
        """
        self._cluster = cluster
        warnings = cluster.receiver.warnings = []
        cluster.receiver.may_drop = self._may_drop
        with (
            self._small_store() if self._may_drop else nullcontext(),
            mock.patch.object(store_log.logger, "warning", lambda text, *values, **_: warnings.append(text % values)),
        ):
            while cluster.scheduler.now < _FORMING_S and all(state.first_lists is None for state in cluster._states()):
                if cluster.nodes:
                    self.order()
                cluster.run(0.1)
            yield

    def order(self) -> None:
        """Publish a few events."""
        for _ in range(self._random.choice([1, 1, 1, 8])):
            self._published += 1
            self._publish(f"event-{self._published}", self._random.choice(sorted(_TOPICS)), self._any_node())

    def receiver_goes_down(self) -> None:
        """Make one webhook's receiver respond with 500 for a while."""
        id, down = self._random.choice(_WEBHOOKS), self._cluster.receiver.down
        down.add(id)
        self._cluster.scheduler.call_later(15 * self._random.random(), lambda: down.discard(id))

    def receiver_rejects(self) -> None:
        """Make one webhook's receiver fail, redirect or respond with 410, for a moment or for all retries."""
        id, cluster = self._random.choice(_WEBHOOKS), self._cluster

        def recover() -> None:
            del cluster.receiver.rejects[id]

        if id not in cluster.receiver.rejects:
            status = cluster.receiver.rejects[id] = self._random.choice(_REJECTIONS)
            cluster._record(f"the receiver of {id} responds with {status}")
            cluster.scheduler.call_later(self._random.choice([1.0, 15.0]), recover)

    def replay(self) -> None:
        """Replay the dead letters of one webhook."""
        id = self._random.choice(_WEBHOOKS)

        async def request(manager: ResourceManager) -> None:
            ids = [row.event_id for row in await manager.webhooks.failed(id)]
            self._cluster.receiver.replayed.update((id, event) for event in ids)
            await manager.webhooks.replay(id, event_ids=ids, timeout=5)

        self._cluster._send(self._any_node(), f"replay at {id}", request)

    def pause_webhook(self) -> None:
        id, cluster = self._random.choice(_WEBHOOKS), self._cluster
        self._random.choice([cluster.pause_resource, cluster.resume_resource])(id, via=self._any_node())

    def discard(self) -> None:
        """Discard the dead letters of one webhook."""
        id = self._random.choice(_WEBHOOKS)

        async def request(manager: ResourceManager) -> None:
            ids = [row.event_id for row in await manager.webhooks.failed(id)]
            self._cluster.receiver.discarded.update((id, event) for event in ids)
            await manager.webhooks.discard(id, event_ids=ids, timeout=5)

        self._cluster._send(self._any_node(), f"discard at {id}", request)

    def stop_web_servers(self) -> None:
        """Stop one node or all like a web server, which hands over at the signal but still serves requests."""
        cluster = self._cluster
        for name in self._random.choice([[self._any_node()], sorted(cluster.nodes)]):
            node = cluster.nodes[name]
            if (manager := node.manager) is not None and node.host.alive:
                node.host.app.call_soon(self._serve_and_stop, node.host, manager, 3 * self._random.random())

    @contextmanager
    def _small_store(self) -> Iterator[None]:
        with (
            mock.patch.multiple(events, **dict([_STORE_LIMITS[self._seed % 3], *_OTHER_LIMITS.items()])),  # type: ignore[call-overload]
            mock.patch.object(event_store, "STEPS_MAX", 4),
        ):
            yield

    def _serve_and_stop(self, host: SimHost, manager: ResourceManager, seconds: float) -> None:
        self._cluster._record(f"SIGTERM {host.name}")
        manager._web.signal_received()
        host.app.create_task(manager._hand_over())
        host.app.call_later(seconds, lambda: host.app.create_task(manager.stop()))

    def _publish(self, id: str, topic: str, via: str) -> None:
        payload = b"x" * self._random.choice([10, 10, 50, 300])

        async def request(manager: ResourceManager) -> None:
            await manager.publish(topic, payload, event_id=id, timeout=5)
            self._cluster.published.append(id)
            self._cluster.receiver.promised([(webhook, True) for webhook in _TOPICS[topic]], id)

        self._cluster._send(via, f"publish {id} to {topic}", request)

    def _any_node(self) -> str:
        return self._random.choice(sorted(self._cluster.nodes))


def _webhook(id: str) -> Resource:
    fields = {"topics": [topic for topic, ids in _TOPICS.items() if id in ids], "retry_schedule": [0.5, 3, 6]}
    return Resource.from_dict(SimulatedCluster.webhook(id, once=id.endswith("2")).to_dict() | fields)
