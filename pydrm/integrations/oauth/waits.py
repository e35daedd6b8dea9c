"""What a caller that needs a new token can be waiting for. The texts become a resource's status."""

import enum


class Wait(enum.StrEnum):
    STORE = "the store has not responded"
    QUEUE = "the refreshes of other accounts come first"
    ENDPOINT = "the token endpoint has not responded"
    SAVE = "it has arrived, but is not saved yet"
    PAUSE = "the account's refreshes are paused for a moment"
    # Only the owner of a lock knows why it takes long.
    LOCK = "another process has locked the grant; its refresh is slow, or it has died or frozen"
    TAKEOVER = "another process has not finished its refresh, so this one is taking over"
