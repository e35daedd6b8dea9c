"""
The `pydrm` command: runs a node, or sends requests to a node's admin API.

Data goes to stdout and everything else to stderr. To start quickly, `main` imports only the module of the command that
it runs.
"""
