"""
A node's files: its identity, the journal (write-ahead log) and snapshots.
"""
