"""The explanation of the ids that `pause`, `resume` or `remove` has left out."""

import pytest

from pydrm.text.not_found import not_changed

UNLISTED = "'ann' stays paused, because its source no longer lists it; list it again, or add it afresh"


@pytest.mark.parametrize(
    ("ids", "first_exists", "text"),
    [
        (["ann", "bob"], False, "there is no resource 'ann' and 1 more"),
        (["ann"], True, UNLISTED),
        (["ann", "bob"], True, f"{UNLISTED} (1 more not found)"),
    ],
)
def test_resource_that_exists_is_an_unlisted_webhook(ids, first_exists, text):
    assert not_changed(ids, first_exists=first_exists) == text
