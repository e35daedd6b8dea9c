"""
Handlers: the code that opens, runs and closes the resources of each kind.
"""
