"""
The replicated state: tables of records, and the changes that `evolve` applies to them.

Rules for all records:

    Rule 1.  Records are frozen, so any thread may keep one that it has read.
    Rule 2.  The garbage collector doesn't track records (`gc=False`), because scanning millions of them would pause the
             node for a second. This is safe because records cannot form cycles: they only contain strings, numbers and
             older records.
    Rule 3.  The digest is computed from `parts()`: plain strings, numbers and bytes in a fixed order.
    Rule 4.  A new field must come last and have a default, so that older snapshots can be read. `parts()` omits it
             while it has its default, so old and new replicas have equal digests until the field is used;
             `decide.protocol` says when that is allowed. CONTRIBUTING.md explains how to store other values.
"""
