"""
The modules of `python -m benchmarks.engine`. `figures` has the measurements, and `child` runs in each node's process.
"""
