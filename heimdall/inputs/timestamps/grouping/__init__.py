"""Decide which rows of a table belong to one transmission."""
