"""Readers for the supported recording formats, and their shared helpers."""
