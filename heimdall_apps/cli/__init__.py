"""The `heimdall` command. `loading` lists the commands, and each has its module or package in `commands`."""
