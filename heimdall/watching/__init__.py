"""Scenes from folders into which each receiver writes its own files."""
