"""
The replicated state machine. It is pure: no I/O, clock, randomness, logging or asyncio; import-linter checks that.

Start reading at `machine` and `command_table`, then `decide.handoff` and `decide.placement`.
"""
