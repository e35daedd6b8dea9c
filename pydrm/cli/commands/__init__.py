"""
The commands of `pydrm`, grouped by topic. `COMMANDS` in `pydrm.cli.arguments` maps each command to its module.

A command NAME consists of `configure_NAME(parser)`, which declares its arguments, and `run_NAME(arguments)`, which
returns the exit code. In a module that several commands share, put slow imports inside the function that needs them.
"""
