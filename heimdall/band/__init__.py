"""Every transmitter in a recording: detect its emissions, cut each into a job, and merge the fixes."""
