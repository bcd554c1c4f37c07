"""Tracks: one steady position from the fixes of a source. They run in the client, so that workers keep no state."""
