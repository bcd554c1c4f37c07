"""Results for people and for other programs: terminal text, streams, Cursor on Target."""
