"""The two clients of a `Provider`, with the same methods: a cluster, and a client without pydrm."""

import asyncio
import itertools
from collections.abc import Iterator, Mapping

from benchmarks.providers.case import Case, Status
from benchmarks.providers.provider import Provider
from pydrm import HttpPoll, ResourceManager, Webhook, Websocket
from pydrm.errors import DrmError
from tests.scenarios.rate_limits.naive import Naive
from tests.scenarios.rate_limits.provider import HOST, now
from tests.support.virtual_time import VirtualHost, VirtualTime

# These are pydrm's defaults, and the manual's settings for a long poll.
_TIMEOUT_S = {"websocket": 10, "poll": 30, "long-poll": 60, "webhook": 15}
_LONG_POLL_INTERVAL_S = 0.1


class Cluster:
    """Nodes with default settings. They need `shortcuts`, because nothing listens at their addresses."""

    def __init__(self, case: Case, clock: VirtualTime, directory: str) -> None:
        self._case = case
        self._clock = clock
        self._directory = directory
        self._peers = {name: f"{HOST}:{port}" for port, name in enumerate(case.node_names, 7000)}
        self._managers: dict[str, ResourceManager] = {}

    async def start(self, name: str) -> None:
        drm = ResourceManager(
            cluster="providers",
            node=name,
            bind=self._peers[name],
            peers=self._peers,
            data_dir=f"{self._directory}/{name}",
            host=VirtualHost(self._clock, f"{name} {self._case.seed} {self._case.jitter} {now():.0f}"),
        )
        if self._case.released_s:
            drm.on_released(self._released)
        await drm.start()
        self._managers[name] = drm

    async def stop(self, name: str) -> None:
        await self._managers.pop(name).stop()

    async def crash(self, name: str) -> None:
        self._managers.pop(name)._running().fail(DrmError("crashed"))

    async def drain(self, name: str) -> None:
        await self._newest.drain(name, timeout=2 * self._case.seconds)

    async def set_budget(self, per_s: float) -> None:
        limit = "connects_per_second" if self._case.kind == "websocket" else "requests_per_second"
        await self._newest.budgets.set(HOST, **{limit: per_s})

    async def add(self, names: list[str]) -> None:
        await self._newest.add([_resource(self._case, name) for name in names])

    async def deliver(self, name: str, event: str) -> None:
        await self._newest.publish(name, {}, event_id=event)

    @property
    def _newest(self) -> ResourceManager:
        return next(reversed(self._managers.values()))

    async def _released(self, *_: object) -> None:
        await asyncio.sleep(self._case.released_s)


class EagerNaive(Naive):
    """
    The naive client with a shorter backoff, which is harder to match: full jitter, from 1 s up to 30 s.

    Polls keep their schedule through a stop or a crash, and events their queue. That favours it too.
    """

    JITTER = (0, 1)

    def __init__(self, case: Case, provider: Provider) -> None:
        super().__init__(case, provider)
        self._case = case
        self._random.seed(f"naive {case.seed} {case.jitter}")

    async def drain(self, name: str) -> None:
        await self.stop(name)

    async def set_budget(self, per_s: float) -> None:
        pass

    async def add(self, names: list[str]) -> None:
        if self._case.kind == "poll":
            self._requests += [asyncio.create_task(self._repeat(name, self._hold)) for name in names]
        elif self._case.kind != "webhook":
            self._connect(names)

    async def deliver(self, name: str, event: str) -> None:
        self._requests.append(asyncio.create_task(self._retry(name, event=event)))

    async def _hold(self, name: str) -> None:
        """Return when the next request is due after a success."""
        match self._case.kind:
            case "websocket":
                with self._provider.connected(name) as ended:
                    await ended
                await asyncio.sleep(self._random.random())
            case "poll":
                await asyncio.sleep(self._case.every_s - self._case.latency_s)
            case "long-poll":
                await asyncio.sleep(_LONG_POLL_INTERVAL_S)

    async def _request(self, name: str, event: str | None = None) -> tuple[Status, int]:
        try:
            async with asyncio.timeout(_TIMEOUT_S[self._case.kind]):
                return await self._provider.request(name, self._node_of[name], event)
        except TimeoutError:
            return "timeout", 0

    def _backoff(self) -> Iterator[float]:
        return itertools.chain([1, 2, 4, 8, 16], itertools.repeat(30))


def identify(url: str, headers: Mapping[str, str]) -> tuple[str, str, str | None]:
    """Return the customer, the node and the event of a `Cluster`'s request."""
    name = headers.get("Authorization", "").removeprefix("Bearer ") or url.rpartition("/")[2]
    return name, headers.get("X-Node", ""), headers.get("webhook-id")


def _resource(case: Case, name: str) -> Websocket | HttpPoll | Webhook:
    path, headers = name, {"X-Node": "{node}"}
    if case.credentials == "header":
        path, headers["Authorization"] = "feed", "Bearer {id}"
    fields = {"url": f"{'ws' if case.kind == 'websocket' else 'http'}://{HOST}:{case.port}/{path}"}
    if case.has_own_groups:
        fields["budget"] = name
    elif case.budget and case.kind == "webhook":
        # Only the other kinds are in their host's group by default.
        fields["budget"] = HOST
    match case.kind:
        case "websocket":
            return Websocket(name, headers=headers, **fields)
        case "poll":
            return HttpPoll(name, headers=headers, interval=case.every_s, **fields)
        case "long-poll":
            return HttpPoll(
                name, headers=headers, interval=_LONG_POLL_INTERVAL_S, timeout=_TIMEOUT_S[case.kind], **fields
            )
        case "webhook":
            return Webhook(name, topics=name, secret="whsec_" + "A" * 32, allow=[f"{HOST}/32"], **fields)
