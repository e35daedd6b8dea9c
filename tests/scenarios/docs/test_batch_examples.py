"""The callbacks of docs/batches.md, called with the fixtures."""

import asyncio
from unittest import mock

import pytest
from psycopg.errors import CheckViolation, DataError

from pydrm import Permanent, ResourceManager
from tests.scenarios.docs.pages import blocks
from tests.scenarios.docs.reader import names


@pytest.fixture
def page():
    page = names() | {"drm": ResourceManager(cluster="docs", node="a"), "database": mock.AsyncMock()}
    for block in blocks("python"):
        if block.page == "docs/batches.md":
            exec(block.code, page)
    return page


def test_example_test_passes(page, pydrm_hold, pydrm_message):
    page["test_checkpoint_is_the_last_tick"](pydrm_hold, pydrm_message)

    page["database"].insert_many.assert_awaited_once()


def test_failed_commit_notes_no_checkpoint(page, pydrm_message):
    page["database"].insert_many.side_effect = ConnectionRefusedError
    message = pydrm_message({"type": "tick", "seq": 1})

    with pytest.raises(ConnectionRefusedError):
        asyncio.run(page["save_ticks"]([message]))

    assert message.hold.checkpoints == []


@pytest.mark.parametrize(
    ("error", "size", "raised", "set_aside"),
    [(DataError, 1, Permanent, 1), (DataError, 2, Permanent, 0), (CheckViolation, 1, CheckViolation, 0)],
)
def test_only_a_single_invalid_order_is_set_aside(page, pydrm_message, error, size, raised, set_aside):
    page["database"].insert_many.side_effect = error
    page["set_aside"] = mock.AsyncMock()

    with pytest.raises(raised):
        asyncio.run(page["save_orders"]([pydrm_message({"id": id}) for id in range(size)]))

    assert page["set_aside"].await_count == set_aside


def test_plain_function_takes_blocking_messages(page, pydrm_message):
    page.update(Review=mock.Mock(side_effect=dict), analyze=dict, connection=mock.Mock())
    reviews = [{"stars": 1}, {"stars": 5}]

    page["save_reviews"]([pydrm_message(review).blocking() for review in reviews])

    page["Review"].objects.bulk_create.assert_called_once_with(reviews, ignore_conflicts=True)
