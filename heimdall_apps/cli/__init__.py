"""The `heimdall` command. `command_table` lists the commands, and each has its module or package in `commands`."""
