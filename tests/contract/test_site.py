"""The documentation builds as a website."""

import re

import pytest

from docs import site
from examples.map.browser import browser, emulate
from tests.support.checkout import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def built(tmp_path_factory):
    """Build the site, and return its folder. A warning fails the build."""
    folder = tmp_path_factory.mktemp("docs")
    assert site.main(folder) == 0
    return folder / "site"


def test_no_page_loads_anything_from_another_host(built):
    """Scripts, pictures and style sheets are all part of the site."""
    loaded = re.compile(r'<(?:script|img|iframe|link)\b[^>]*\b(?:src|href)="((?:https?:)?//[^"]+)')
    pages = list(built.rglob("*.html"))
    assert len(pages) > len(list((ROOT / "docs").glob("*.md")))
    assert {url for page in pages for url in loaded.findall(page.read_text("utf-8"))} == set()


def test_the_site_builds_without_a_warning(built):
    """The documentation site builds without warnings, so all its links and anchors resolve.

    The site also lists the options of the commands that need the extra `worker`.
    """
    assert "heimdall ctl promote" in (built / "search/search_index.json").read_text("utf-8")
    commands = (built.parent / "source/docs/commands.md").read_text()
    assert "### `heimdall ctl promote`" in commands
    assert "--window-ms" in commands


def test_front_page_shows_its_code_blocks_whole(built):
    """In a window 1,300 pixels wide, no code block on the front page needs scrolling."""
    clipped = "return [...document.querySelectorAll('pre > code')].map(code => code.scrollWidth - code.clientWidth)"
    with browser() as driver:
        emulate(driver, 1300, 900)
        driver.get((built / "index.html").as_uri())
        assert set(driver.execute_script(clipped)) == {0}
