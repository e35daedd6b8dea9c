"""
The command line: runs a node, or asks the admin API of one.

Data goes to stdout, and everything else to stderr. `main` imports only the module of the command that it runs, so that
each command starts fast.
"""
