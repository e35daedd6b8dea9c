"""An error that `Database` raises and `OAuth` recognizes. It is here because `OAuth` must work without psycopg."""


class NoConnection(Exception):
    """`Database` has got no connection in time. The message says why, and quotes no secret."""
