"""
The files of a node: its identity, the journal and snapshots.
"""
