"""Control a headless Chromium, for the map's tests and pictures."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from selenium import webdriver
from selenium.webdriver.chrome.service import Service

from deploy.local import apt

WINDOW: Final = "1500,950"
OFFLINE: Final = "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"
"""Chromium rule that disables name resolution, so that the page can only load from its own server."""
POLL_S: Final = 0.1
_COUNTS: Final = re.compile(r": results (\d+) .*, errors (\d+)$")


@contextmanager
def browser() -> Iterator[webdriver.Chrome]:
    """Start a Chromium that can only reach this machine, and records its requests and the page's log.

    Raises:
        MissingProgram: it is not installed, and cannot be installed here.
    """
    options = webdriver.ChromeOptions()
    options.binary_location = apt.program("chromium", "chromium")
    for argument in (
        "--headless=new",
        "--no-sandbox",
        "--disable-dev-shm-usage",
        f"--window-size={WINDOW}",
        f"--host-resolver-rules={OFFLINE}",
    ):
        options.add_argument(argument)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL", "performance": "ALL"})
    driver = webdriver.Chrome(options, Service(apt.program("chromedriver", "chromium-driver")))
    try:
        yield driver
    finally:
        driver.quit()


def emulate(driver: webdriver.Chrome, width: int, height: int, *, phone: bool = False) -> None:
    """Set the viewport size. For a phone, also emulate touch input and pixel density."""
    shape = {"width": width, "height": height, "deviceScaleFactor": 2 if phone else 1, "mobile": phone}
    driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", shape)


def memory(driver: webdriver.Chrome) -> dict[str, float]:
    """Collect garbage, then return the page's DOM node count, listener count and JavaScript heap size in bytes."""
    driver.execute_cdp_cmd("HeapProfiler.collectGarbage", {})
    driver.execute_cdp_cmd("Performance.enable", {})
    metrics: list[dict[str, Any]] = driver.execute_cdp_cmd("Performance.getMetrics", {})["metrics"]
    wanted = {"Nodes": "nodes", "JSEventListeners": "listeners", "JSHeapUsedSize": "heap_bytes"}
    return {wanted[metric["name"]]: metric["value"] for metric in metrics if metric["name"] in wanted}


def counts(driver: webdriver.Chrome) -> dict[str, int]:
    """Return the page's counts of receivers, sessions, fixes and ellipses. Counts not yet reported are 0."""
    text: str = driver.execute_script("return document.querySelector('.map-counts')?.textContent ?? ''")
    names = ("receivers", "sessions", "fixes", "ellipses")
    shown = [int(part.split()[0]) for part in text.split(" · ")] if text else [0] * len(names)
    return dict(zip(names, shown, strict=True))


def results_shown(driver: webdriver.Chrome) -> int | None:
    """Return how many results and errors the map page shows, or None if it has not yet connected to its server."""
    text: str = driver.execute_script("return document.querySelector('.map-link')?.textContent ?? ''")
    found = _COUNTS.search(text)
    return int(found[1]) + int(found[2]) if found else None


def until(condition: Callable[[], bool], timeout_s: float) -> bool:
    """Wait until a condition is true. Return False on timeout."""
    deadline = time.monotonic() + timeout_s
    while not (so := condition()) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    return so


def screenshot(driver: webdriver.Chrome, path: Path) -> None:
    """Save a screenshot."""
    path.parent.mkdir(parents=True, exist_ok=True)
    driver.save_screenshot(str(path))
