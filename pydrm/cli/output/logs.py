"""Logging for `pydrm run`: one record per line on stderr, including the fields in `extra`."""

import json
import logging
from collections.abc import Mapping
from datetime import UTC, datetime

from pydrm.agent.handles.app_code.run import log_context
from pydrm.system.log import quoted
from pydrm.text.escaping import one_line, shortened

# The standard attributes of a log record. Any others came from `extra`.
_STANDARD = frozenset(vars(logging.makeLogRecord({}))) | {"message", "asctime", "taskName"}

# The limit for a message and for a traceback, which may quote all that a third party sent.
_CHARACTERS_MAX = 30_000


def set_up_logging(level: str, *, as_json: bool) -> None:
    handler = logging.StreamHandler()
    handler.setFormatter(JsonLines() if as_json else Lines())
    logging.basicConfig(level=level.upper(), handlers=[handler], force=True)
    if level != "debug":
        # websockets logs each connection that opens or closes; pydrm logs the same for the resource.
        logging.getLogger("websockets").setLevel(logging.WARNING)


class Lines(logging.Formatter):
    """`2031-05-01T12:00:00.123Z INFO    pydrm.agent: opened resource=btc token=7`"""

    def format(self, record: logging.LogRecord) -> str:
        text = shortened(record.getMessage(), _CHARACTERS_MAX)
        # pydrm's own messages already contain their identifying fields. `event_name` is only for machine consumption.
        fields = [f" {name}={quoted(value)}" for name, value in _extra(record).items() if name != "event_name"]
        more = "".join(field for field in fields if field not in text)
        line = f"{_when(record)} {record.levelname:<7} {record.name}: {one_line(text)}{more}"
        # Indented, so that no line of a traceback can be mistaken for a log record.
        traces = [one_line(part) for text in _traces(self, record) for part in text.splitlines()]
        return line + "".join(f"\n    {part}" for part in traces)


class JsonLines(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        line = {
            "time": _when(record),
            "level": record.levelname.lower(),
            "logger": record.name,
            "message": shortened(record.getMessage(), _CHARACTERS_MAX),
            **_extra(record),
        }
        if traces := _traces(self, record):
            line["trace"] = "\n".join(traces)
        return json.dumps(line, default=str, ensure_ascii=False)


def _when(record: logging.LogRecord) -> str:
    moment = datetime.fromtimestamp(record.created, UTC)
    return moment.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def _extra(record: logging.LogRecord) -> Mapping[str, object]:
    fields = {name: value for name, value in vars(record).items() if name not in _STANDARD}
    # pydrm's records name their own subject, which may be a connection that many resources share.
    return fields if record.name.partition(".")[0] == "pydrm" else log_context() | fields


def _traces(formatter: logging.Formatter, record: logging.LogRecord) -> list[str]:
    traces = [formatter.formatException(record.exc_info)] if record.exc_info else []
    traces += [formatter.formatStack(record.stack_info)] if record.stack_info else []
    return [shortened(trace, _CHARACTERS_MAX) for trace in traces]
