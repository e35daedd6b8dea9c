"""
The parts of `python -m benchmarks.peers`: a `trial` starts three `replica` processes and reads the server's log.

Each runs a `holder` with a `registry`: `etcd_leases`, `redis_locks`, `postgres_locks` or `uncoordinated`. pydrm needs
neither, so `pydrm_app` is a plain app. `report` prints the results.
"""
