"""
`Discards`: reports the messages of one hold that `Streams` doesn't store.

A position that doesn't increase within a connection is a loss. Replays and heartbeats are ordinary, so they are only
logged. But a sequence that restarts between two connections looks like a replay, so a long replay is a warning.
"""

import logging

import attrs

from pydrm import Hold, get_logger, log_context

_log = get_logger(__package__)

_REPLAY_S = 60


@attrs.define
class Discards:
    """It has no reference to its hold, so that it can be the value of a weak dictionary."""

    _heartbeats: int = 0
    _replayed: int = 0
    _replay_began_at: float | None = None
    _has_warned_of_replay: bool = False
    _highest_failed: int | None = None

    def out_of_order(self, hold: Hold, positions: list[int]) -> None:
        if positions:
            hold.note_loss(f"the position {positions[0]} doesn't increase", len(positions))

    def without_position(self, count: int, *, is_suspect: bool) -> None:
        """Log the 1st, 10th, 100th... heartbeat. If it *is_suspect*, no resource has had a position yet."""
        before, self._heartbeats = self._heartbeats, self._heartbeats + count
        if count and (before == 0 or len(str(before)) < len(str(self._heartbeats))):
            level, text = logging.INFO, "messages without a position aren't stored (%d so far)"
            if is_suspect and self._heartbeats >= 10:
                level, text = logging.WARNING, "none of %d messages had a position, so none was stored"
            _log.log(level, text, self._heartbeats, extra={"event_name": "postgres.no_position", **log_context()})

    def replayed(self, count: int, stored: int, *, has_caught_up: bool, now: float) -> None:
        """Record a call with *count* messages that the position *stored* already covered."""
        self._replayed += count
        if has_caught_up:
            if self._replayed:
                level = logging.WARNING if self._has_warned_of_replay else logging.INFO
                text = "the feed has reached the stored position %d; %d repeated messages were discarded"
                _log.log(
                    level, text, stored, self._replayed, extra={"event_name": "postgres.replayed", **log_context()}
                )
            self._replayed, self._replay_began_at, self._has_warned_of_replay = 0, None, False
        elif self._replay_began_at is None:
            self._replay_began_at = now
            text = "the feed is below the stored position %d, so its messages are discarded as repeats"
            _log.info(text, stored, extra={"event_name": "postgres.replaying", **log_context()})
        elif now - self._replay_began_at > _REPLAY_S and not self._has_warned_of_replay:
            self._has_warned_of_replay = True
            text = (
                "the feed is still below the stored position %d, and %d messages were discarded; "
                "if its sequence has restarted, give the resource a new id"
            )
            _log.warning(text, stored, self._replayed, extra={"event_name": "postgres.replaying", **log_context()})

    def is_first_failure(self, position: int) -> bool:
        """Record that the application's code has failed at *position*, and return whether that is new."""
        if self._highest_failed is not None and position <= self._highest_failed:
            return False
        self._highest_failed = position
        return True
