"""`new_message` bypasses `Message.__init__`, and must make the same object."""

from unittest.mock import Mock

import attrs
import pytest

from pydrm.agent.handles.interface.message import Message, new_message


def test_new_message_has_every_field_and_is_frozen() -> None:
    hold, connection = Mock(), Mock()
    made, usual = new_message("a", hold, connection), Message("a", hold, connection=connection)

    assert attrs.astuple(made, recurse=False) == attrs.astuple(usual, recurse=False)
    assert (type(made), hash(made), repr(made)) == (Message, hash(usual), repr(usual))
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        made.data = "b"
