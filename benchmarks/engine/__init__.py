"""
The modules of `benchmarks/engine.py`. `figures` has the measurements, and `child` runs in each node's process.
"""
