"""
`Replay`: whether a feed's server sends a message again, and what follows from that. Pure.

    row            the feed                               a failed      a close     what remains    `publish`
                                                          one waits     drains      is lost         waits
    LIVE           has no position, or never sends it     no            yes         yes             no
    NOT_YET        may resume, but cannot now             yes           yes         yes             no
    CERTAIN        resumes, or its broker redelivers      yes           no          no              yes
    PERHAPS        has a position that may be ignored     yes           yes         no              yes
    SKIPS          is CERTAIN, with `drop_oldest`         no            no          no              no
    PERHAPS_SKIPS  is PERHAPS, with `drop_oldest`         no            yes         no              no
    BY_HANDLER     is a custom kind with a checkpoint     yes           yes         yes             yes

The first column only applies to a message that has a position itself, which a heartbeat may lack; see `Feed.keeps`.
"""

import enum


class Replay(enum.Enum):
    """
    Attributes:
        waits: Whether a failed message is retried in place and without a limit, because the server keeps later ones.
        drains: Whether a release delivers the queue first.
        loses: Whether the messages that remain after that count as lost.
        paces_publish: Whether `publish` may wait for a slow receiver.
    """

    LIVE = (False, True, True, False)
    NOT_YET = (True, True, True, False)
    CERTAIN = (True, False, False, True)
    PERHAPS = (True, True, False, True)
    SKIPS = (False, False, False, False)
    PERHAPS_SKIPS = (False, True, False, False)
    BY_HANDLER = (True, True, True, True)

    def __init__(self, waits: bool, drains: bool, loses: bool, paces_publish: bool) -> None:
        self.waits = waits
        self.drains = drains
        self.loses = loses
        self.paces_publish = paces_publish


def replay_of_connection(*, can_resume: bool, is_certain: bool, expects_position: bool, drops_oldest: bool) -> Replay:
    """
    Return the row of a websocket or an HTTP stream.

    Args:
        can_resume: Whether there is a position, which the feed isn't known to keep from the server.
        is_certain: Whether the app has arranged to send it. Many servers send event ids, but never resume.
        expects_position: Whether its messages may have positions that it will send.
        drops_oldest: Whether the checkpoint skips the messages that overflow during a wait.
    """
    if not can_resume:
        return Replay.NOT_YET if expects_position and not drops_oldest else Replay.LIVE
    if drops_oldest:
        return Replay.SKIPS if is_certain else Replay.PERHAPS_SKIPS
    return Replay.CERTAIN if is_certain else Replay.PERHAPS


def replay_of_handler(*, is_redelivered: bool, has_position: bool, expects_position: bool) -> Replay:
    """Return the row of a custom kind. It notes its position when `deliver` returns, so that must not come early."""
    if is_redelivered:
        return Replay.CERTAIN
    if has_position:
        return Replay.BY_HANDLER
    return Replay.NOT_YET if expects_position else Replay.LIVE
