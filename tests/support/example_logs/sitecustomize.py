"""
Appends every warning and error of this process to the file EXAMPLE_WARNINGS, whatever logging the program sets up.

Python imports this module at startup if its folder is on PYTHONPATH, so it also reaches an example's subprocesses.
"""

import json
import logging
import os
import warnings

path = os.environ["EXAMPLE_WARNINGS"]
call_handlers, show_warning = logging.Logger.callHandlers, warnings.showwarning


def append(event, text):
    with open(path, "a") as file:
        file.write(json.dumps([event, text]) + "\n")


def record_and_call_handlers(logger, record):
    if record.levelno >= logging.WARNING:
        append(getattr(record, "event_name", record.name), record.getMessage())
    call_handlers(logger, record)


def record_and_show_warning(message, category, *arguments):
    append(category.__name__, str(message))
    show_warning(message, category, *arguments)


logging.Logger.callHandlers, warnings.showwarning = record_and_call_handlers, record_and_show_warning
append(None, "")  # shows that this module was imported
