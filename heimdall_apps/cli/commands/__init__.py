"""The commands of `heimdall`: one module each, or a package whose module `cli` defines the command.

A new command also needs its line in `heimdall_apps.cli.command_table.COMMANDS`.
"""
