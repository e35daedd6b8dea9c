"""One holder: `python -m benchmarks.peers.replica KIND FILE`. It imports only the packages of its kind."""

import asyncio
import json
import logging
import os
import sys
from importlib import import_module
from pathlib import Path
from typing import Any


def hold(kind: str, settings: dict[str, Any]) -> None:
    runner = import_module("uvloop") if settings["uvloop"] else asyncio
    runner.run(_hold(kind, settings))


async def _hold(kind: str, settings: dict[str, Any]) -> None:
    node, url, resources, port = settings["node"], settings["url"], settings["resources"], settings["port"]
    ttl_s, ca = settings["ttl_s"], settings["ca"]
    if kind.startswith("pydrm"):
        from benchmarks.peers import pydrm_app

        directory = Path(settings["directory"])
        options = {"ca": ca, "fast": kind != "pydrm", "even_after_s": settings["even_after_s"]}
        await pydrm_app.run(node, url, resources, settings["addresses"], directory, ttl_s, **options)
        return

    from benchmarks.peers.holder import Holder
    from benchmarks.peers.registry import Registry
    from benchmarks.peers.uncoordinated import Uncoordinated

    registry: Registry = Uncoordinated(settings["addresses"])
    if kind.startswith("etcd"):
        from benchmarks.peers.etcd_leases import EtcdLeases

        registry = EtcdLeases(node, port, ttl_s)
    elif kind == "Redis":
        from benchmarks.peers.redis_locks import RedisLocks

        registry = RedisLocks(node, settings["addresses"], port, ttl_s)
    elif kind == "PostgreSQL":
        from benchmarks.peers.postgres_locks import PostgresLocks

        registry = PostgresLocks(node, settings["addresses"], port, ttl_s)
    await Holder(node, url, resources, registry, ca=ca, concurrency=settings["concurrency"]).run()


if __name__ == "__main__":
    logging.basicConfig(level=os.environ.get("LOG_LEVEL", "WARNING"), format="%(asctime)s %(name)s %(message)s")
    hold(sys.argv[1], json.loads(Path(sys.argv[2]).read_text()))
