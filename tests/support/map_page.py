"""Helpers that drive the live map's page in a browser."""

import io
import json
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from matplotlib.colors import to_hex
from matplotlib.image import imread
from selenium import webdriver
from selenium.webdriver import ActionChains
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from examples.map.browser import counts, emulate, results_shown, until
from examples.map.demo import RunningMap
from tests.support.axe import violations
from tests.support.station import PATIENCE_S

_OWN = "const own = getElement(document.querySelector('.map-overlay')).own;"
_POINT = "own.map.latLngToContainerPoint(own.plane.inView([arguments[0], arguments[1]]))"


@dataclass
class Page:
    """Page object that drives the live map in a browser."""

    driver: webdriver.Chrome
    map: RunningMap

    def until_shown(self, **expected: int) -> None:
        """Wait until the map shows the expected numbers of fixes, sessions and other items."""
        shown: dict[str, int] = {}

        def counts_match() -> bool:
            shown.update(counts(self.driver))
            return expected.items() <= shown.items()

        assert until(counts_match, PATIENCE_S), f"{shown}, not {expected}\n{self.map.process.log_tail()}"

    def text(self, selector: str) -> str:
        """Return an element's text, or an empty string if the element does not exist.

        The element is looked up on each call, because the page constantly rebuilds its table rows.
        """
        script = "return document.querySelector(arguments[0])?.innerText.replaceAll('\\t', ' ') ?? ''"
        return str(self.driver.execute_script(script, selector))

    def press(self, selector: str, holding: str = "") -> None:
        """Click the first element that matches `selector` and contains the text `holding`."""
        script = """
            const found = [...document.querySelectorAll(arguments[0])];
            const wanted = found.find((element) => element.textContent.includes(arguments[1]));
            wanted?.click();
            return wanted !== undefined;
        """
        assert until(lambda: self.driver.execute_script(script, selector, holding), PATIENCE_S), (selector, holding)

    def until_contains(self, selector: str, *words: str) -> str:
        """Wait until an element's text contains all the given words, and return the text."""
        assert until(lambda: all(word in self.text(selector) for word in words), PATIENCE_S), self.text(selector)
        return self.text(selector)

    def click_at(self, latitude: float, longitude: float) -> None:
        """Click the map at a geographic position."""
        box = self.driver.find_element(By.CSS_SELECTOR, ".leaflet-container")
        x, y = self.own(f"Object.values({_POINT}.subtract(own.map.getSize().divideBy(2)))", latitude, longitude)
        ActionChains(self.driver).move_to_element_with_offset(box, round(x), round(y)).click().perform()

    def at_rest(self) -> None:
        """Wait until all animations have finished."""
        script = """
            const done = arguments[0];
            Promise.all(document.getAnimations().map((animation) => animation.finished.catch(() => null)))
                .then(() => done());
        """
        self.driver.execute_async_script(script)

    def check(self, source: str) -> None:
        """Check that axe-core finds no accessibility violation in the current view."""
        self.at_rest()
        wrong = violations(self.driver, source)
        assert not wrong, wrong

    def box(self, selector: str) -> list[int]:
        """Return the width and height of an element in pixels."""
        script = "const { width, height } = document.querySelector(arguments[0]).getBoundingClientRect();"
        return list(self.driver.execute_script(f"{script} return [Math.round(width), Math.round(height)]", selector))

    def width(self) -> int:
        """Return the scrollable width of the document in pixels."""
        return int(self.driver.execute_script("return document.documentElement.scrollWidth"))

    def visible(self, selector: str) -> bool:
        """Return whether an element is visible."""
        return bool(self.driver.find_element(By.CSS_SELECTOR, selector).is_displayed())

    def type(self, selector: str, text: str) -> None:
        """Replace the text of an input field by typing."""
        field = self.driver.find_element(By.CSS_SELECTOR, selector)
        field.send_keys(Keys.CONTROL, "a")  # `clear` is no input event, so the page would write the old text again.
        field.send_keys(text)

    def show_only(self, name: str) -> None:
        """Filter the sessions by name, which hides those created by other tests."""
        self.type("input[aria-label='Filter sessions by name']", name)

    def slide(self, selector: str, value: int) -> None:
        """Move a slider."""
        script = """
            const slider = document.querySelector(arguments[0]);
            slider.value = arguments[1];
            slider.dispatchEvent(new Event("input", { bubbles: true }));
        """
        self.driver.execute_script(script, selector, value)

    def focused(self) -> str:
        """Return the text of the focused element."""
        return str(self.driver.execute_script("return document.activeElement.textContent.trim()"))

    def tab_to(self, there: Callable[[], bool]) -> bool:
        """Press the Tab key until the predicate `there` returns true, and return whether it ever did."""
        for _ in range(200):
            if there():
                return True
            self.keys(Keys.TAB)
        return False

    def keys(self, *keys: str) -> None:
        """Press keys on the focused element."""
        ActionChains(self.driver).send_keys(*keys).perform()

    def close_details(self) -> None:
        """Close the details of a fix."""
        self.press("[aria-label='Close the details']")
        assert until(lambda: not self.text(".fix-details"), PATIENCE_S)

    def own(self, expression: str, *arguments: object) -> Any:
        """Evaluate JavaScript in which `own` holds the page's Leaflet map and layers."""
        return self.driver.execute_script(f"{_OWN} return {expression}", *arguments)

    def look_at(self, latitude: float, longitude: float, zoom: float) -> None:
        """Choose a view."""
        self.own("own.view.centre(arguments[0], arguments[1])", [latitude, longitude], zoom)

    def colour_at(self, latitude: float, longitude: float, right_px: int = 0) -> str:
        """Return the screen's colour at a position, or to the right of it, as `#rrggbb`."""
        x, y = self.own(f"Object.values({_POINT})", latitude, longitude)
        clip = {"x": x + right_px, "y": y, "width": 1, "height": 1, "scale": 1}
        picture = self.driver.execute_cdp_cmd("Page.captureScreenshot", {"clip": clip})["data"]
        return to_hex(imread(io.BytesIO(b64decode(picture)))[0, 0])

    def until_colour(self, colour: str, latitude: float, longitude: float, right_px: int = 0) -> None:
        """Wait until the screen has a colour at a position."""
        look = partial(self.colour_at, latitude, longitude, right_px)
        assert until(lambda: look() == colour, PATIENCE_S), f"{look()}, not {colour}"

    def colour_of(self, session: str) -> str:
        """Return the colour of a live session."""
        return str(self.own("[...own.live.values()].find(({ name }) => name === arguments[0]).colour", session))

    def sees(self, latitude: float, longitude: float) -> bool:
        """Return whether a position is on the screen, and no panel covers it."""
        found = f"document.elementFromPoint(...Object.values({_POINT}))?.closest('.leaflet-container')"
        return bool(self.own(f"Boolean({found})", latitude, longitude))

    def covered(self, selector: str) -> list[str]:
        """Return the texts of the matching elements whose centre is off the screen or beneath something else."""
        script = """
            return [...document.querySelectorAll(arguments[0])].filter((element) => {
                const { x, y, width, height } = element.getBoundingClientRect();
                return !element.contains(document.elementFromPoint(x + width / 2, y + height / 2));
            }).map((element) => element.textContent);
        """
        return list(self.driver.execute_script(script, selector))

    @contextmanager
    def screen(self, width: int, height: int, *, phone: bool = False) -> Iterator[None]:
        """Emulate a screen for the duration of the `with` block."""
        emulate(self.driver, width, height, phone=phone)
        try:
            yield
        finally:
            self.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})

    def export(self, kind: str, file: Path) -> Path:
        """Press an export button, and wait until the browser has saved `file`."""
        behaviour = {"behavior": "allow", "downloadPath": str(file.parent)}
        self.driver.execute_cdp_cmd("Browser.setDownloadBehavior", behaviour)
        self.press("#map-side button", kind)
        assert until(lambda: file.is_file() and file.stat().st_size > 0, PATIENCE_S), kind
        return file

    def replay(self, file: Path) -> None:
        """Choose a file to replay."""
        self.driver.find_element(By.CSS_SELECTOR, ".map-file input").send_keys(str(file))


def requested(driver: webdriver.Chrome) -> set[str]:
    """Return the URLs that the browser has requested since the last call."""
    entries = [json.loads(entry["message"])["message"] for entry in driver.get_log("performance")]
    return {entry["params"]["request"]["url"] for entry in entries if entry["method"] == "Network.requestWillBeSent"}


def loaded(driver: webdriver.Chrome, live_map: RunningMap, url: str | None = None) -> Page:
    """Open the live map in the browser, at its own URL or a proxy's, and wait until it shows its result count."""
    driver.get(url or live_map.link)
    assert until(lambda: results_shown(driver) is not None, PATIENCE_S), live_map.process.log_tail()
    return Page(driver, live_map)
