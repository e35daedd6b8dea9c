"""What the class of a callback's exception says about its cause. Pure. A missing name only costs a delay."""

import msgspec

from pydrm.errors import ConfigurationError

# Libraries define their own classes, so these are matched by name.
_OUTAGES = frozenset(
    {
        *("Temporary", "Unavailable"),
        *("ConnectionError", "gaierror"),  # redis-py and requests have their own ConnectionError
        *("InterfaceError", "OperationalError"),  # PEP 249, which most database drivers and ORMs follow
        *("PostgresConnectionError", "CannotConnectNowError"),  # asyncpg
        *("ClientConnectorError", "ConnectError"),  # aiohttp and httpx
    }
)
_CONSTRAINTS = frozenset({"IntegrityError", "IntegrityConstraintViolationError", "DuplicateKeyError"})

# These are ValueErrors, but the message need not be their cause.
_NOT_BUGS = frozenset(
    {
        "JSONDecodeError",  # json, simplejson and ujson, for a gateway's error page where JSON was expected
        "LockError",  # redis-py, for a lock that is busy or has expired
    }
)

# psycopg's OperationalError for `statement_timeout`, and for a value too large for an index.
_LIMITS = frozenset({"QueryCanceled", "ProgramLimitExceeded"})
# MySQL's for an unknown column, an incorrect value, and a field without a default.
_MYSQL_STATEMENT_CODES = (1054, 1292, 1364)

# Another call would raise these again. `publish` raises ConfigurationError for its arguments, such as a large payload.
_BUGS = (
    ArithmeticError,
    AssertionError,
    AttributeError,
    ConfigurationError,
    LookupError,
    NameError,
    TypeError,
    ValueError,
)


def blames_data(error: BaseException) -> bool:
    """Return whether another call with the same message would raise *error* again."""
    # An invalid certificate is a ValueError too.
    if isinstance(error, OSError) or _has_name(error, _NOT_BUGS):
        return False
    # This is msgspec's JSONDecodeError. Its subclass is for valid JSON with wrong fields, like pydantic's error.
    if isinstance(error, msgspec.DecodeError):
        return isinstance(error, msgspec.ValidationError)
    return isinstance(error, _BUGS) or is_rejected_row(error)


def is_rejected_row(error: BaseException) -> bool:
    """Return whether *error* comes from a database that works, and has refused the data."""
    return _has_name(error, _CONSTRAINTS | {"DataError"})


def is_outage(error: BaseException) -> bool:
    """Return whether *error* says that a service is down. A timeout doesn't, because one message can cause it."""
    # asyncio raises the base class if several addresses refuse a connection, and so does a full disk.
    if type(error) is OSError:
        return True
    return _has_name(error, _OUTAGES) and not _blames_statement(error)


def violates_constraint(error: BaseException) -> bool:
    """Return whether *error* is what a database raises for a row that it already has."""
    return _has_name(error, _CONSTRAINTS)


def _blames_statement(error: BaseException) -> bool:
    """Return whether *error* is an OperationalError that concerns one statement."""
    if not _has_name(error, frozenset({"OperationalError"})):
        return False
    original = error.__cause__ or error  # Django and SQLAlchemy wrap the driver's error
    code = next(iter(original.args), None)
    is_mysql = isinstance(code, int) and code in _MYSQL_STATEMENT_CODES
    is_sqlite = getattr(original, "sqlite_errorname", "") == "SQLITE_ERROR"
    return is_mysql or is_sqlite or _has_name(original, _LIMITS)


def _has_name(error: BaseException, names: frozenset[str]) -> bool:
    return any(base.__name__ in names for base in type(error).__mro__)
