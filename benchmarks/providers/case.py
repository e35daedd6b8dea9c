"""
A workload, and how its provider behaves.

Each resource is one customer, and all use one host. Times count from the end of the warm-up.
"""

from dataclasses import dataclass, fields
from typing import Literal

from tests.scenarios.rate_limits.provider import Bucket, Concurrency, Window

INCIDENT_AT_S = 10
LONG_POLL_WAIT_S = 50

Kind = Literal["websocket", "poll", "long-poll", "webhook"]
Status = int | Literal["reset", "timeout", "refused"]


@dataclass(frozen=True)
class Failures:
    """A share of the requests or customers, and the response that they get."""

    share: float
    status: Status
    retry_after: int = 0


@dataclass(frozen=True)
class Incident:
    """Begins at `INCIDENT_AT_S`. An outage drops all connections and fails all requests; a brownout fails half."""

    kind: Literal["outage", "brownout"]
    seconds: int
    status: Status


@dataclass(frozen=True)
class Case:
    """
    Attributes:
        every_s: A poll's interval, or the mean time between a customer's events or disconnects; 0 for none.
        credentials: Shared, or each customer's own: in the URL, or in an Authorization header, which pydrm recognizes.
        event: What happens to the app. In a "start", all resources are added at once.
        budget: The rate of the host's budget, or 0 for none.
        has_own_groups: Whether each customer has its own `budget` field.
        released_s: How long an `on_released` hook sleeps.
        port: At the default port, a host's budget and its cooldown have the same name, and so share a queue.
        scope: Whose requests *limit* and *ban_after* count together. Each node has its own address.
        rejection, retry_after: The response above the limit, and its header or 0.
        ban_after: The number of rejections in a minute that get the scope banned.
        linger_s: For this long after a websocket closes, the customer's next one gets *rejection*.
        errors: Requests that fail at random.
        failing: Customers whose requests always fail. Their lost time doesn't count.
        is_chatty: Whether a websocket gets messages at once.
        after_s: How long the run continues after the incident.
        seed, jitter: Both seed the client's random numbers. Only *seed* seeds those of the provider and the workload.
    """

    kind: Kind
    count: int
    nodes: int = 3
    every_s: float = 0
    credentials: Literal["shared", "url", "header"] = "shared"
    event: Literal["steady", "start", "crash", "deploy", "drain"] = "steady"
    budget: float = 0
    has_own_groups: bool = False
    released_s: float = 0
    port: int = 8080
    limit: Bucket | Window | Concurrency | None = None
    scope: Literal["all", "node", "customer"] = "all"
    rejection: Status = 429
    retry_after: int | Literal["exact"] = 0
    ban_after: int = 0
    linger_s: float = 0
    errors: Failures | None = None
    failing: Failures | None = None
    incident: Incident | None = None
    latency_s: float = 0.05
    is_chatty: bool = False
    after_s: int = 300
    seed: int = 0
    jitter: int = 0

    @property
    def seconds(self) -> int:
        return INCIDENT_AT_S + (self.incident.seconds if self.incident else 0) + self.after_s

    @property
    def node_names(self) -> str:
        return "abcdefghi"[: self.nodes]

    def __str__(self) -> str:
        """Return the code for this case, without the defaults."""
        given = (f"{one.name}={value!r}" for one in fields(self) if (value := getattr(self, one.name)) != one.default)
        return f"Case({', '.join(given)})"
