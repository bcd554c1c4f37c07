"""What the commands share: options, exit codes, consoles and tables."""
