"""Locate every transmitter in a recording: detect emissions, make a job of each, and merge the fixes."""
