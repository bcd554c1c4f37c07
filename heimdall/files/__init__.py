"""Recordings at rest: formats, windows, watched folders."""
