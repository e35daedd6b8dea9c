"""The servers and the tables for the tests of `Streams`. The app's database user isn't a superuser."""

import contextlib

import psycopg

from tests.scenarios.docs.postgres_app import Admin
from tests.support.servers import pgbouncer, postgres

SCHEMA = """
drop schema public cascade; create schema public; grant all on schema public to app;
grant execute on function pg_catalog.pg_terminate_backend to public;
grant select on pg_stat_activity to public;
set role app;
create table streams (id text primary key, position bigint not null, fence bigint not null);
create table events (stream text default 'r', seq bigint, data jsonb);
"""
WAITING = "select count(*) from pg_locks where not granted"


@contextlib.contextmanager
def servers(tmp_path_factory):
    """Yield the URLs for the superuser, and for the app with and without PgBouncer."""
    with (
        postgres(tmp_path_factory.mktemp("postgres")) as server,
        pgbouncer(tmp_path_factory.mktemp("pgbouncer"), server) as pooler,
    ):
        url = "postgresql://{}@127.0.0.1:{}/postgres".format
        with psycopg.connect(url("postgres", server.port), autocommit=True) as connection:
            # With this path, a test can replace a built-in function.
            connection.execute("create user app; alter user app set search_path = public, pg_catalog")
        yield {
            "admin": url("postgres", server.port),
            "direct": url("app", server.port),
            "pooled": url("app", pooler.port),
        }


@contextlib.contextmanager
def new_tables(urls, more=""):
    with psycopg.connect(urls["admin"], autocommit=True) as connection:
        connection.execute(f"{SCHEMA} {more}; reset role")
        yield Admin(connection)
