"""
Searches for providers at which the retry rules do badly. `python -m benchmarks.providers --help` describes its use.

A `case` is a workload and a provider's behaviour; it is `generated` from a seed, or `named`. A `worker` process has one
version of pydrm, and runs each `trial`: one of the `clients` against the `provider`, made cheap by `shortcuts`.
`verdict` decides what is a regression, and `report` prints it.
"""
