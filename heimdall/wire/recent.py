"""The names of the index of recent results in Redis.

The index consists of sorted sets of job ids: one of all results, and one for each publisher, each session, and each
publisher's session. A listing therefore reads only what it returns, however much is stored. A score is the Unix time in
microseconds at which the result was listed. Scores never repeat, so the last one of a page is a cursor.
"""

from typing import Final

INDEX_KEY_PREFIX: Final = "heimdall:recent:{1}:"
"""The number is the format's version. Its braces are a hash tag, so that one script can write all keys on a Cluster."""
DEFAULT_LIMIT: Final = 100
"""Number of results in a listing, unless the caller asks for another."""


def list_name(publisher: str | None, session_id: str | None) -> str:
    """Return the end of the key that lists the results of a publisher and a session. None stands for all."""
    if publisher is None:
        return "all" if session_id is None else f"session:{session_id}"
    if session_id is None:
        return f"publisher:{publisher}"
    return f"publisher-session:{len(publisher.encode())}:{publisher}:{session_id}"  # Both names may contain colons.
