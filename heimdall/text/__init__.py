"""Text as people and their programs write it: documents, tables and times."""
