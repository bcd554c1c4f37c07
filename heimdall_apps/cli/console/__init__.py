"""How commands talk to the terminal: messages, tables, findings, interrupts and exit codes."""
