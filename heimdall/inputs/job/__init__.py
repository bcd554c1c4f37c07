"""What reading an input gives: a capture, its transmission, and a report of what was left out."""
