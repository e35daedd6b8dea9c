"""`StreamEvent`, as a stream creates it."""

import attrs

from pydrm.handlers.http_stream.event import StreamEvent, new_event


def test_new_event_sets_every_field():
    hold, connection = object(), object()

    made = new_event("data", hold, connection, "trade", "7")

    usual = StreamEvent("data", hold, "trade", "7", connection=connection)
    assert (type(made), attrs.astuple(made, recurse=False)) == (StreamEvent, attrs.astuple(usual, recurse=False))
