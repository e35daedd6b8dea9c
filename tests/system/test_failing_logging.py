"""Nothing in an app's logging ends a node or a resource, and its errors go to stderr."""

import asyncio
import contextvars
import io
import logging
import sys
import threading
from collections.abc import Iterator

import pytest

from pydrm import HttpPoll, ResourceManager
from pydrm.system.log import begin_queueing, end_queueing, event, get_logger, log_fatal
from tests.handlers.http_server import says, site
from tests.support.waiting import PATIENCE_S, until

ERROR = "LookupError: outside a request"


def fail(*args, **kwargs):
    raise LookupError("outside a request")


def set_attributes(*args, **kwargs) -> logging.LogRecord:
    record = logging.LogRecord(*args, **kwargs)
    vars(record).update(node="web-1", resource="", token="", event_name="", app="shop")
    return record


def filter_on_loggers(patch: pytest.MonkeyPatch, handler: logging.Handler) -> None:
    for name, logger in list(logging.root.manager.loggerDict.items()):
        if name.startswith("pydrm.") and isinstance(logger, logging.Logger):
            patch.setattr(logger, "filters", [fail])


FAULTS = {
    "record factory": lambda patch, handler: patch.setattr(logging, "_logRecordFactory", fail),
    "makeRecord": lambda patch, handler: patch.setattr(logging.Logger, "makeRecord", fail),
    "_log": lambda patch, handler: patch.setattr(logging.Logger, "_log", fail),
    "callHandlers": lambda patch, handler: patch.setattr(logging.Logger, "callHandlers", fail),
    "logger filter": filter_on_loggers,
    "handler filter": lambda patch, handler: handler.addFilter(fail),
    "handler": lambda patch, handler: patch.setattr(handler, "emit", fail),
    "formatter": lambda patch, handler: patch.setattr(handler, "format", fail),
}


@pytest.fixture
def handler(caplog: pytest.LogCaptureFixture) -> logging.StreamHandler:
    """A handler for all of pydrm's records. With `caplog`, a log call waits for it on a busy machine too."""
    caplog.set_level("DEBUG", "pydrm")
    handler = logging.StreamHandler(io.StringIO())
    logging.getLogger("pydrm").addHandler(handler)
    return handler


@pytest.fixture
def queued() -> Iterator[None]:
    begin_queueing()
    yield
    end_queueing()


def logger_of(kind: type[logging.Logger], name: str) -> logging.Logger:
    """Return a logger of pydrm that was created after the app had set its logger class."""
    before = logging.getLoggerClass()
    logging.setLoggerClass(kind)
    try:
        return get_logger(f"pydrm.test.{name}")
    finally:
        logging.setLoggerClass(before)


@pytest.mark.parametrize("node_runs", [False, True])
@pytest.mark.parametrize("fault", FAULTS)
def test_error_is_printed_instead_of_raised(fault: str, node_runs: bool, handler, request, capsys):
    logger = get_logger("pydrm.test")
    if node_runs:
        request.getfixturevalue("queued")

    with pytest.MonkeyPatch.context() as patch:
        FAULTS[fault](patch, handler)
        logger.warning("one", extra=event("test"))
        logging.LoggerAdapter(logger, {}).warning("two")

    assert capsys.readouterr().err.count(ERROR) == 2
    assert handler.stream.getvalue() == ""


@pytest.mark.parametrize("method", ["warning", "isEnabledFor", "_log", "findCaller", "makeRecord", "handle"])
def test_logger_class_may_raise(method: str, handler, capsys):
    logger = logger_of(type("Custom", (logging.Logger,), {method: fail}), method)

    logger.warning("one")

    assert capsys.readouterr().err.count(ERROR) == 1


class Wrapping(logging.Logger):
    def error(self, *args, **kwargs):
        super().error(*args, **kwargs, stacklevel=2)


@pytest.mark.parametrize("kind", [logging.Logger, Wrapping])
def test_record_names_the_source_of_the_call(kind: type[logging.Logger], caplog):
    logger = logger_of(kind, kind.__name__)
    here = sys._getframe()

    logger.error("at %d", here.f_lineno)
    logger.exception("at %d", here.f_lineno)
    logging.LoggerAdapter(logger, {}).warning("at %d", here.f_lineno)

    assert [(record.pathname, record.funcName) for record in caplog.records] == [(__file__, here.f_code.co_name)] * 3
    assert [f"at {record.lineno}" for record in caplog.records] == caplog.messages


def test_record_factory_may_set_the_attributes_of_pydrm(caplog, monkeypatch):
    monkeypatch.setattr(logging, "_logRecordFactory", set_attributes)

    get_logger("pydrm.test").warning("one", extra=event("test", node="a"))

    assert [(one.getMessage(), one.event_name, one.app) for one in caplog.records] == [("one node=a", "test", "shop")]


@pytest.mark.parametrize("error", [LookupError, SystemExit])
def test_logging_thread_survives_a_handler_with_closed_stderr(error: type[BaseException], handler, queued, monkeypatch):
    def reject_first(record: logging.LogRecord) -> bool:
        if record.msg == "one":
            raise error
        return True

    closed = io.StringIO()
    closed.close()
    monkeypatch.setattr(sys, "stderr", closed)
    handler.addFilter(reject_first)

    for text in ("one", "two"):
        get_logger("pydrm.test").warning(text)

    assert handler.stream.getvalue() == "two\n"


def test_error_is_printed_by_the_logging_thread(handler, queued, monkeypatch):
    """A blocked stderr must not stop the thread that renews the lease."""
    logger, threads = get_logger("pydrm.test"), []
    monkeypatch.setattr(logger, "filters", [fail])
    monkeypatch.setattr(sys, "stderr", io.StringIO())
    sys.stderr.write = lambda text: threads.append(threading.current_thread().name)

    logger.warning("one")

    assert threads == ["pydrm-log"]


def test_final_message_flushes_the_handlers_after_an_error(handler, monkeypatch, capsys):
    shut_down = threading.Event()
    monkeypatch.setattr(logging, "shutdown", shut_down.set)
    handler.addFilter(fail)

    log_fatal("this process exits", timeout_s=PATIENCE_S)

    assert shut_down.is_set()
    assert ERROR in capsys.readouterr().err


@pytest.mark.parametrize("fault", ["attributes", "record factory", "logger filter", "handler filter"])
def test_node_keeps_polling_and_stops_cleanly(fault: str, handler, capsys):
    """The node logs in its own threads and in the poll's task, about a failed request and a failed callback."""
    received = []
    drm = ResourceManager(cluster="orders", node="a", lease_ttl=60, stall_timeout=60)

    @drm.on_message("save")
    async def save(response):
        received.append(response)
        if len(received) == 1:
            raise ValueError("a bad message")

    async def scenario() -> None:
        async with site() as server, drm:
            server.answer = says(b"", 500)
            await drm.add(HttpPoll("feed", url=server.url, interval=0.1, on_response="save"))
            await until(lambda: drm.why("feed")["state"] == "retrying")
            server.answer = says(b"hello")
            await drm.reconnect("feed")
            await until(lambda: len(received) >= 2)

    with pytest.MonkeyPatch.context() as patch:
        if fault == "attributes":
            patch.setattr(logging, "_logRecordFactory", set_attributes)
        else:
            FAULTS[fault](patch, handler)
        asyncio.run(scenario())

    assert (ERROR in capsys.readouterr().err) == (fault != "attributes")
    assert ("a callback failed" in handler.stream.getvalue()) == (fault == "attributes")


def test_node_starts_if_records_need_the_context_of_the_app(caplog, monkeypatch):
    """At DEBUG, asyncio logs the creation of the node's event loop. The node's thread lacks the app's context."""
    caplog.set_level("DEBUG", "asyncio")
    tenant = contextvars.ContextVar("tenant")

    def with_tenant(*args, **kwargs):
        tenant.get()
        return logging.LogRecord(*args, **kwargs)

    async def scenario():
        tenant.set("acme")
        monkeypatch.setattr(logging, "_logRecordFactory", with_tenant)
        async with asyncio.timeout(PATIENCE_S), ResourceManager(cluster="orders", node="a", lease_ttl=60) as drm:
            return drm.status()["leader"]

    assert asyncio.run(scenario()) == "a"
