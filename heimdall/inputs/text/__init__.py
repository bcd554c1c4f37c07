"""Tolerant parsers for JSON documents, CSV tables and timestamps."""
