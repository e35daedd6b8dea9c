"""
The parts of `benchmarks/peers.py`: a `trial` starts three `holder` processes and asks the third party what happens.

A holder shares the resources out with the others by a `registry`: `etcd_leases`, `redis_locks`, `postgres_locks` or
`uncoordinated`. pydrm needs no holder of that kind, so `pydrm_app` is a plain app. `report` prints the results.
"""
