"""One reader for each format of recordings, and what they share."""
