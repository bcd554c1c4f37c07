"""Put measured results into pages."""

import tomllib
from pathlib import Path


def release() -> str:
    """The version of this checkout, by which pages name what was measured."""
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8"))["project"]
    return str(project["version"])


def replaced(page: str, begin: str, end: str, text: str) -> str:
    """Replace what is between two markers.

    Raises:
        ValueError: the page does not have both markers, in this order.
    """
    before, found, rest = page.partition(begin)
    _, closed, after = rest.partition(end)
    if not found or not closed:
        raise ValueError(f"the page has no lines {begin} and {end}, in this order; put them where the results belong")
    return f"{before}{begin}\n\n{text}\n{end}{after}"
