"""
The kinds: how resources of each kind are opened, used and closed.
"""
