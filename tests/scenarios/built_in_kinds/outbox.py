"""The app's record of its acknowledged events, and the check that none of them has disappeared unnoticed."""

from collections import defaultdict


class Outbox:
    """
    Each event's payload is its number.

    Attributes:
        acknowledged, discarded: The numbers, by webhook.
    """

    def __init__(self):
        self.acknowledged, self.discarded = defaultdict(set), defaultdict(set)

    async def publish(self, drm, topic, number, webhooks, padding=0):
        """Publish an event that the app has configured *webhooks* for."""
        await drm.publish(topic, str(number) + " " * padding, event_id=f"{topic.replace('.', '-')}-{number}")
        for id in webhooks:
            self.acknowledged[id].add(number)

    async def discard(self, drm, id):
        event_ids = [row.event_id for row in await drm.webhooks.failed(id)]
        self.discarded[id].update(int(event_id.rpartition("-")[2]) for event_id in event_ids)
        await drm.webhooks.discard(id, event_ids=event_ids)

    def problems(self, drm, servers, warnings):
        """
        Return the webhooks with events that are neither delivered, stored, discarded, nor counted and logged.

        Args:
            servers: The `Server` of each webhook.
            warnings: The messages of the log event "webhook.dropped".
        """
        store, problems = drm._node.engine.state.event_store, []
        for id, numbers in self.acknowledged.items():
            stored = {int(store.events[delivery.event].payload) for delivery in store.of(id)}
            lost = sorted(numbers - {*+servers[id].received} - stored - self.discarded[id])
            if len(lost) > store.dropped(id):
                problems.append(
                    f"{id} has lost {len(lost)} events, but only {store.dropped(id)} count as dropped: {lost}"
                )
            elif lost and not any(repr(id) in warning or "more webhooks" in warning for warning in warnings):
                problems.append(f"{id} has lost {len(lost)} events without a warning")
        return problems
