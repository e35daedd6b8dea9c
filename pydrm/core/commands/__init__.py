"""
The commands that nodes propose, as they are stored in the Raft log.

Commands are plain values with imperative names. The log stores their fields by name, so fields cannot be renamed.

Commands are numerous and short-lived, so the garbage collector does not track them (`gc=False`). This is safe because a
command cannot be part of a cycle: it is frozen, and refers only to objects that existed before it.
"""
