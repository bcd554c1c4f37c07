from collections.abc import Iterator

import pytest
from selenium import webdriver

from deploy.local import apt
from examples.map.browser import browser
from heimdall_apps.stack.errors import MissingProgram


@pytest.fixture(scope="module")
def driver() -> Iterator[webdriver.Chrome]:
    """Start one browser that all tests of a module share."""
    try:
        apt.program("chromium", "chromium")
    except MissingProgram as missing:
        pytest.skip(str(missing))
    with browser() as chrome:
        yield chrome
