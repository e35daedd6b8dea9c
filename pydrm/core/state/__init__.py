"""
The replicated state: its tables of records, and the changes that `evolve` writes.

Rules for all records:
"""
