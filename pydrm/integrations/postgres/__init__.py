"""
`Database` is a pool of PostgreSQL connections for callbacks and hooks.

`Streams` stores each message in it once, and `BacklogTable` keeps the long backlogs of webhooks there.
"""

import re

try:
    import psycopg
    import psycopg_pool

    # An app may have these without the extra. With older ones, a timeout can't end a query at a silent server, a
    # cancellation can leak a connection, and the process can hang at its exit.
    for _package, _lowest in [(psycopg, [3, 3, 6]), (psycopg_pool, [3, 3, 4])]:
        if [int(number) for number in re.findall(r"\d+", _package.__version__)] < _lowest:
            raise ImportError(f"{_package.__name__} {_package.__version__} is too old")
except ImportError as error:
    raise ImportError(f"{__name__} needs psycopg and psycopg-pool: install pydrm[postgres] ({error})") from error

from pydrm.integrations.postgres.backlog_table import BacklogTable
from pydrm.integrations.postgres.database import Database
from pydrm.integrations.postgres.streams import Streams

__all__ = ["BacklogTable", "Database", "Streams"]
