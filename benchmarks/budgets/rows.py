"""The workloads. Each has a budget at 80% of a limit without bursts."""

from dataclasses import dataclass
from typing import Literal

HOST = "127.0.0.1"


@dataclass(frozen=True)
class Row:
    """
    Attributes:
        limit, status: nginx's requests per second, and its response above that.
        group: The name of the budget. Any other than the host is the resources' `budget` field.
        has_credentials: Whether each resource has its own Authorization header.
        event: A "deploy" restarts each node in turn. A "kill" ends the group's timekeeper with SIGKILL.
    """

    kind: Literal["polls", "webhooks", "websockets", "streams"]
    limit: int = 5
    status: int = 429
    nodes: int = 3
    group: str = HOST
    has_credentials: bool = False
    has_tls: bool = False
    event: Literal["", "deploy", "kill"] = ""

    @property
    def budget(self) -> float:
        return 0.8 * self.limit

    @property
    def per_s(self) -> float:
        """The rate at which polls are due, or events are published."""
        return 0.6 * self.limit

    @property
    def connects(self) -> bool:
        return self.kind in ("websockets", "streams")

    @property
    def served_min(self) -> float:
        return 0.9 if self.event else 0.95


ROWS = {
    "polls": Row("polls"),
    "polls-field": Row("polls", group="account"),
    "polls-503-five": Row("polls", limit=10, status=503, nodes=5),
    "polls-credentials": Row("polls", has_credentials=True),
    "polls-tls": Row("polls", limit=2, group="account", has_tls=True),
    "webhooks": Row("webhooks", group="account"),
    "webhooks-503-five": Row("webhooks", status=503, nodes=5, group="account"),
    "websockets-five": Row("websockets", nodes=5, group="account"),
    "websockets-503": Row("websockets", limit=2, status=503),
    "streams-credentials": Row("streams", has_credentials=True),
    "polls-deploy-five": Row("polls", nodes=5, group="account", event="deploy"),
    "websockets-deploy": Row("websockets", status=503, event="deploy"),
    "polls-kill": Row("polls", group="account", event="kill"),
}
