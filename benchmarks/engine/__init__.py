"""
The parts of `benchmarks/engine.py`: `figures` on a `testbed`, which has a `cluster` of processes; each is a `child`.
"""
