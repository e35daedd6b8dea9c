"""
`LongPollGuess`: tells a long poll from an ordinary one by how its server responds. Pure.

The circuit breakers need to know, because a request without a response is normal for a long poll, and an outage for
any other. No field says which it is: a long poll may have the default timeout, and an ordinary one a hook. A wrong
guess only delays a recovery, or costs requests during an outage.

A poll with a short interval starts as a long poll. After that:

    the server                                  so the poll is
    succeeded after a long wait                 a long poll
    soon said that nothing has changed          ordinary
    soon had news, several times in a row       ordinary
    held a retry, and then failed again         ordinary, unless its interval is tiny
"""

import attrs

# A request that lasts this long, and longer than the interval, was held by the server.
HELD_S = 2.0
# A success must take this long to prove a long poll, because an ordinary server may need a few seconds too. A long poll
# with a shorter wait loses little by counting as ordinary: its probe has a result within that wait.
LONG_WAIT_S = 6.0

SHORT_INTERVAL_S = 5.0
TINY_INTERVAL_S = 1.0

# How many prompt responses with news make a poll ordinary. With a tiny interval, it may be a bot with a backlog.
PROMPT_NEWS_MAX = 3
PROMPT_NEWS_TINY_MAX = 20


@attrs.define
class LongPollGuess:
    _interval_s: float
    is_long_poll: bool
    _prompt_news: int = 0

    @classmethod
    def of(cls, interval_s: float, saved: bool | None) -> LongPollGuess:
        """Continue with the *saved* guess of an earlier run, or else judge by the interval."""
        return cls(interval_s, interval_s < SHORT_INTERVAL_S if saved is None else saved)

    def succeeded(self, took_s: float, *, changed: bool) -> None:
        """Record a usable response that arrived after *took_s* seconds."""
        if took_s >= max(LONG_WAIT_S, self._interval_s):
            self.is_long_poll = True
            self._prompt_news = 0
        elif not changed:
            self.is_long_poll = False
        else:
            self._prompt_news += 1
            limit = PROMPT_NEWS_TINY_MAX if self._interval_s < TINY_INTERVAL_S else PROMPT_NEWS_MAX
            if self._prompt_news >= limit:
                self.is_long_poll = False

    def failed_again(self, took_s: float) -> None:
        """Record that a retry has failed after *took_s* seconds."""
        was_held = took_s >= max(HELD_S, self._interval_s)
        if was_held and self._interval_s >= TINY_INTERVAL_S:
            self.is_long_poll = False
