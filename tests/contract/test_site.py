"""The documentation builds as a website."""

import re

import pytest

from docs import site

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def built():
    """Build the site, and return its folder. A warning fails the build."""
    assert site.main() == 0
    return site.ROOT / "out/docs/site"


def test_no_page_loads_anything_from_another_host(built):
    """Scripts, pictures and style sheets are all part of the site."""
    loaded = re.compile(r'<(?:script|img|iframe|link)\b[^>]*\b(?:src|href)="((?:https?:)?//[^"]+)')
    pages = list(built.rglob("*.html"))
    assert len(pages) > 50
    assert {url for page in pages for url in loaded.findall(page.read_text("utf-8"))} == set()


def test_the_site_builds_without_a_warning(built):
    """The documentation site builds without warnings, so all its links and anchors resolve.

    The site also lists the options of the commands that the worker package adds as plugins.
    """
    assert "heimdall ctl promote" in (built / "search/search_index.json").read_text("utf-8")
    commands = (site.SOURCE / "docs/commands.md").read_text()
    assert "### `heimdall ctl promote`" in commands
    assert "--window-ms" in commands
