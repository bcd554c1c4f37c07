"""Insert measured results between marker lines in the documentation's pages."""

import tomllib
from pathlib import Path


def release() -> str:
    """Return the project's version, which the manual quotes beside measured results."""
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text("utf-8"))["project"]
    return str(project["version"])


def replaced(page: str, begin: str, end: str, text: str) -> str:
    """Return `page` with everything between the markers `begin` and `end` replaced by `text`.

    Raises:
        ValueError: the page does not have both markers, in this order.
    """
    before, found, rest = page.partition(begin)
    _, closed, after = rest.partition(end)
    if not found or not closed:
        raise ValueError(f"the page has no lines {begin} and {end}, in this order; put them where the results belong")
    return f"{before}{begin}\n\n{text}\n{end}{after}"
