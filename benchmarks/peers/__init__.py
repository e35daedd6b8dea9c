"""
The parts of `benchmarks/peers.py`: a `trial` starts three `holder` processes and reads the server's connection log.

Holders coordinate through a `registry`: `etcd_leases`, `redis_locks`, `postgres_locks` or `uncoordinated`. pydrm needs
no registry, so `pydrm_app` is a plain app. `report` prints the results.
"""
