"""The pure decisions about a failed call: what its error means, and what follows."""

import json
import sqlite3
import ssl

import msgspec
import psycopg
import pytest
import redis.exceptions
import simplejson
import ujson

from pydrm import ConfigurationError, Temporary, Unavailable
from pydrm.agent.handles.work.replay import Replay
from pydrm.handlers.delivery.after_failure import Facts, Next, next_step
from pydrm.handlers.delivery.error_classes import blames_data, is_outage

KEPT = {"replay": Replay.CERTAIN, "is_kept": True}


@pytest.mark.parametrize(
    ("facts", "step"),
    [
        ({}, Next.BUFFER),
        ({"blames_data": True}, Next.DROP_BAD),
        ({"blames_data": True, "on_error": "retry"}, Next.BUFFER),
        ({"blames_data": True, "is_batch": True, "is_alone": False}, Next.SPLIT),
        ({"blames_data": True} | KEPT, Next.RETRY),
        ({"on_error": "skip"} | KEPT, Next.GIVE_UP),
        ({"is_permanent": True} | KEPT, Next.SKIP),
        ({"is_permanent": True, "can_skip": False} | KEPT, Next.REQUEST_AGAIN),
        ({"replay": Replay.CERTAIN}, Next.BUFFER),
        ({"replay": Replay.CERTAIN, "is_batch": True}, Next.RETRY),
        ({"replay": Replay.NOT_YET, "on_error": "retry"}, Next.RETRY),
        ({"has_lost_send": True}, Next.DROP_UNANSWERED),
        ({"has_lost_send": True} | KEPT, Next.RECONNECT),
        ({"has_lost_send": True, "is_custom_kind": True, "on_error": "retry"}, Next.RECONNECT),
        ({"is_last": True} | KEPT, Next.END_RETRIES),
    ],
    ids=str,
)
def test_next_step(facts, step):
    assert next_step(Facts(**facts)) is step


@pytest.mark.parametrize(
    "error",
    [KeyError(), ConfigurationError("large"), sqlite3.IntegrityError(), psycopg.errors.InvalidTextRepresentation()],
    ids=repr,
)
def test_error_that_blames_the_data(error):
    assert blames_data(error)


def test_valid_json_with_wrong_fields_blames_the_data():
    with pytest.raises(msgspec.ValidationError) as raised:
        msgspec.json.decode('{"price": null}', type=dict[str, float])

    assert blames_data(raised.value)


@pytest.mark.parametrize("decode", [json.loads, simplejson.loads, ujson.loads, msgspec.json.decode])
def test_error_page_of_a_gateway_does_not_blame_the_data(decode):
    with pytest.raises(ValueError) as raised:  # noqa: PT011 (each library has its own subclass)
        decode("<html>502")

    assert not is_outage(raised.value) and not blames_data(raised.value)


@pytest.mark.parametrize(
    "error",
    [ConnectionResetError(), OSError("Multiple exceptions"), Temporary(), Unavailable(""), psycopg.OperationalError()],
    ids=repr,
)
def test_error_that_reports_an_outage(error):
    assert is_outage(error) and not blames_data(error)


def missing_table():
    with pytest.raises(sqlite3.OperationalError) as raised:
        (connection := sqlite3.connect(":memory:")).execute("SELECT * FROM orders")
    connection.close()
    return raised.value


@pytest.mark.parametrize(
    "error",
    [
        TimeoutError(),
        redis.exceptions.LockError("Unable to acquire lock within the time specified"),
        redis.exceptions.LockNotOwnedError("Cannot release a lock that's no longer owned"),
        ssl.SSLCertVerificationError(),
        psycopg.errors.QueryCanceled(),
        missing_table(),
    ],
    ids=repr,
)
def test_error_that_may_be_either(error):
    assert not is_outage(error) and not blames_data(error)
