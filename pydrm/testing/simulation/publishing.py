"""Webhook subscriptions and event publishing in a simulated cluster."""

from pydrm.core.state.records.resource import Resource
from pydrm.errors import DrmError
from pydrm.testing.simulation.stage import Stage

__all__ = ["SECRET", "TOPIC", "Publishing"]

SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
TOPIC = "orders.created"


class Publishing(Stage):
    """Publish requests and receiver faults. Requests start immediately and complete as time advances."""

    @staticmethod
    def webhook(id: str, *, once: bool, ordered: bool = False) -> Resource:
        """Return a webhook that subscribes to all events sent by `publish`."""
        return Resource(
            id,
            kind="webhook",
            url=f"https://receiver.example/{id}",
            topics=["orders.#"],
            secret=SECRET,
            timeout=2,
            ordered=ordered,
            delivery="at_most_once" if once else "at_least_once",
        )

    def publish(self, id: str, *, via: str) -> None:
        """Publish the event *id* through node *via*. The same *id* may be retried, as after an unknown outcome."""
        node = self.nodes[via]
        manager = node.manager
        if manager is None or not node.host.alive:
            return
        # A retried event goes to the webhooks that existed at the first attempt.
        there = self._first_requested.setdefault(
            id,
            [
                (name, wanted["delivery"] == "at_most_once")
                for name, wanted in self.acknowledged.items()
                if wanted is not None and wanted.kind == "webhook" and name not in self.uncertain
            ],
        )
        self._record(f"{via}: publish {id}")
        node.asked += 1

        async def ask() -> None:
            try:
                await manager.publish(TOPIC, {"id": id}, event_id=id, timeout=5)
            except DrmError as error:
                self._record(f"{via}: publish {id}: outcome unknown: {error}")
            else:
                self.published.append(id)
                self.receiver.promised(there, id)
            node.asked -= 1

        node.host.app.call_soon(lambda: node.host.app.create_task(ask()))

    # --- the receiver ------------------------------------------------------------------------------------------------

    def receiver_refuses(self) -> None:
        self._record("the receiver refuses connections")
        self.receiver.refuses = True

    def receiver_fails(self) -> None:
        self._record("the receiver responds with 500")
        self.receiver.fails = True

    def receiver_is_silent(self) -> None:
        self._record("the receiver does not respond")
        self.receiver.silent = True

    def receiver_works(self) -> None:
        self._record("the receiver recovers")
        self.receiver.works()
