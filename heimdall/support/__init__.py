"""Private helpers that several packages share. Nothing here is part of the API."""
