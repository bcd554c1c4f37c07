"""Read the deliberate differences from the last release, which `breaks.toml` lists."""

import tomllib
from pathlib import Path

_BREAKS = tomllib.loads(Path(__file__).with_name("breaks.toml").read_text("utf-8"))


def accepted_lines():
    """Return the patterns of the recorded facts that no longer hold on purpose."""
    return [pattern for entry in _BREAKS.get("fact", ()) if entry["gain"] for pattern in entry["lines"]]


def accepted_aspects(kind):
    """Return each (case, aspect) that differs on purpose, for the kind `answer` or `situation`."""
    entries = [entry for entry in _BREAKS.get(kind, ()) if entry["gain"]]
    return {(case, aspect) for entry in entries for case in entry["cases"] for aspect in entry["aspects"]}
