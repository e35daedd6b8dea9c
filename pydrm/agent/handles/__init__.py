"""
One held resource. `handle` runs its kind and restarts it; `interface/context.py` says what a kind may do.

Each folder answers one question, which its docstring gives. Imports only point down this list:

    close, status, app_code, interface, parts, and then work and outcomes
"""
