"""
The commands that nodes propose, as the log carries them.

Commands are imperatives and plain values. The fields are a format: the log has them by name.

There are many commands, and most live only as long as a request is under way. So Python's collector does not track them
(`gc=False`). That is sound because a command can hold no cycle: it is frozen, and made of objects that existed before.
"""
