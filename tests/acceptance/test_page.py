"""Browser tests of the HTML report that `--map` writes: zooming, panning, tapping and live reloading."""

import re

import numpy as np
import pytest
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.common.actions.wheel_input import ScrollOrigin
from selenium.webdriver.common.by import By

from examples.map.browser import emulate, until
from heimdall.numerics.geo.wgs84 import distance_m
from heimdall.output.entries import Found
from heimdall.output.page.document import Page
from tests.support.answers import EUROPE, timed
from tests.support.station import PATIENCE_S

HOSTILE = "</script><img src=x onerror='window.hacked=1'>\"'"
A, B = (50.0, 9.0), (50.0, 9.003)
"""Two positions 215 m apart, which is a tenth of a pixel when the map shows all receivers."""
CENTRES = """return [...document.querySelector('svg.map').querySelectorAll(arguments[0])]
  .map((element) => element.getBoundingClientRect())
  .map((box) => [box.x + box.width / 2, box.y + box.height / 2, box.width])"""


@pytest.fixture
def driver(driver):
    """Yield a desktop-sized browser, then check that no page logged an error or ran injected HTML."""
    emulate(driver, 1200, 900)
    yield driver
    assert driver.execute_script("return [window.hacked, document.images.length]") == [None, 0]
    assert [line for line in driver.get_log("browser") if line["level"] == "SEVERE"] == []


@pytest.fixture
def allow_reload(driver):
    """Block the page's reload timer, and yield a function that unblocks it.

    This keeps the page from reloading between two steps of a test.
    """
    source = "{ const set = setInterval; window.setInterval = (run, ms) => set(() => window.mayReload && run(), ms); }"
    script = driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": source})
    yield lambda: driver.execute_script("window.mayReload = true")
    driver.execute_cdp_cmd("Page.removeScriptToEvaluateOnNewDocument", script)


def found(name, at):
    """Build a report entry whose fix has the position `at`. `name` is both the entry's label and its source."""
    return Found(name, timed((at, *EUROPE[1:])), name)


def opened(driver, path, entries, **options):
    """Write an HTML report, open it, and return the report and its first map element."""
    page = Page(is_monitor=bool(options))
    page.add(entries)
    page.write(path, **options)
    driver.get(path.as_uri())
    return page, driver.find_element(By.CSS_SELECTOR, "svg.map")


def centres(driver, selector=".fix"):
    """Return the on-screen centre and width (x, y, width) of each matching element of the first map."""
    return np.array(driver.execute_script(CENTRES, selector))


def apart_m(driver):
    """Return the distance in metres between the first two fixes, measured with the map's scale bar."""
    number, unit = driver.find_element(By.CSS_SELECTOR, "text.length").text.split()
    first, second = centres(driver)[:2, :2]
    return np.hypot(*first - second) / centres(driver, "path.scale")[0, 2] * float(number) * {"m": 1, "km": 1e3}[unit]


def touch(driver, *steps):
    """Simulate a touch gesture by pressing the fingers down, moving them step by step, and lifting them."""
    for index, fingers in enumerate([*steps, []]):
        if not fingers:
            kind = "touchEnd"
        elif index == 0:
            kind = "touchStart"
        else:
            kind = "touchMove"
        points = [{"x": float(x), "y": float(y), "id": number} for number, (x, y) in enumerate(fingers)]
        driver.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})


def tapped(driver):
    """Return the text of the details row shown below the first map after a tap."""
    return driver.execute_script("return document.querySelector('.tapped')?.textContent ?? ''")


def test_map_can_be_zoomed_and_panned_with_mouse_and_keyboard(driver, tmp_path):
    """The map can be zoomed and panned with the mouse and the keyboard.

    Zooming in updates the scale bar, keeps symbols the same size and reveals labels that did not fit before.
    """
    entries = [found(HOSTILE, A), found("b", B), *(found(f"near {n}", (50.001, 9 + n / 1e3)) for n in range(5))]
    _, svg = opened(driver, tmp_path / "page.html", entries)
    before, names = centres(driver), svg.find_elements(By.CSS_SELECTOR, "text.source")
    assert not all(name.is_displayed() for name in names)
    ActionChains(driver).move_to_element(svg.find_element(By.CSS_SELECTOR, ".fix")).click().perform()
    svg.send_keys("+" * 9)
    assert apart_m(driver) == pytest.approx(distance_m(*A, *B), rel=0.02)
    assert centres(driver)[0, 2] == pytest.approx(before[0, 2], abs=0.1)
    svg.send_keys("+" * 2)
    assert sum(name.is_displayed() for name in names) > 5
    assert not svg.find_element(By.CSS_SELECTOR, ".land").is_displayed()

    start = centres(driver)[0, :2]
    ActionChains(driver).move_to_element(svg).click_and_hold().move_by_offset(-40, 25).release().perform()
    svg.send_keys(Keys.ARROW_LEFT)
    assert centres(driver)[0, :2] - start == pytest.approx([60 * svg.size["width"] / 480 - 40, 25], abs=1.5)

    svg.send_keys("0")
    assert centres(driver) == pytest.approx(before, abs=0.1)
    width = np.ptp(centres(driver, ".receiver")[:, 0])
    ActionChains(driver).scroll_from_origin(ScrollOrigin.from_element(svg), 0, -200).perform()
    assert until(lambda: np.ptp(centres(driver, ".receiver")[:, 0]) == pytest.approx(2 * width, rel=0.01), PATIENCE_S)
    driver.find_element(By.CSS_SELECTOR, "button[aria-label='Show all']").click()
    assert centres(driver) == pytest.approx(before, abs=0.1)


def test_pinch_zooms_and_tap_shows_fix_details_on_a_phone(driver, tmp_path):
    """On a phone, pinching zooms a map of 1,000 fixes, and tapping a fix shows its details.

    Tapping works even for a fix that has no section of its own in the HTML report.
    """
    emulate(driver, 390, 844, phone=True)
    entries = [found(f"fix {n}", A) for n in range(999)]
    opened(driver, tmp_path / "page.html", [*entries, Found(HOSTILE, timed(((49.0, 7.0), *EUROPE[1:])))])
    assert driver.execute_script("return document.documentElement.scrollWidth") == 390
    assert not driver.find_element(By.CSS_SELECTOR, ".lines p").is_displayed()
    (x, y, _), width = centres(driver, "[class=dots]")[0], np.ptp(centres(driver, ".receiver")[:, 0])
    touch(driver, *([(x - by, y), (x + by, y)] for by in (20, 30, 45, 60)))
    assert until(lambda: np.ptp(centres(driver, ".receiver")[:, 0]) == pytest.approx(3 * width, rel=0.02), PATIENCE_S)
    assert tapped(driver) == ""
    touch(driver, [centres(driver, "[class=dots]")[0, :2] + 8])
    assert until(lambda: tapped(driver).startswith(HOSTILE + "49.0"), PATIENCE_S)


def test_a_live_page_reloads_itself_and_keeps_the_view(driver, allow_reload, tmp_path):
    """A live report keeps its zoom and selection across reloads, and stops reloading once it is final."""
    path = tmp_path / "page.html"
    page, svg = opened(driver, path, [found("t1", A), found("t2", B)], is_live=True)
    driver.find_element(By.CSS_SELECTOR, "a[href='#answer-1'] path").click()
    svg.send_keys("+" * 9)
    driver.find_element(By.CSS_SELECTOR, "a[href='#answer-1'] path").click()
    before = np.ptp(centres(driver)[:2, 0]) / svg.size["width"]
    page.add([found("t2", B), found("t3", (44.0, 20.0))])
    page.write(path, is_live=True)
    allow_reload()
    assert until(lambda: driver.title.startswith("Heimdall: 3 transmitters") and bool(tapped(driver)), PATIENCE_S)
    width = driver.find_element(By.CSS_SELECTOR, "svg.map").size["width"]
    assert np.ptp(centres(driver)[:2, 0]) / width == pytest.approx(before, rel=0.02)
    assert (tapped(driver)[:2], driver.find_element(By.ID, "answer-1").is_displayed()) == ("t2", True)
    page.write(path)
    allow_reload()
    assert until(lambda: not driver.find_elements(By.CSS_SELECTOR, ".live"), PATIENCE_S)


def test_html_report_works_without_javascript(driver, tmp_path):
    """Without JavaScript, the map is still drawn and each fix links to its section of the report."""
    driver.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": True})
    try:
        _, svg = opened(driver, tmp_path / "page.html", [found("a", A), found("b", (49.0, 7.0))])
        assert re.fullmatch(r"\d+ km", svg.find_element(By.CSS_SELECTOR, "text.length").text)
        assert not driver.find_elements(By.TAG_NAME, "button")
        svg.find_element(By.CSS_SELECTOR, "a[href='#answer-1'] path").click()
        assert until(driver.find_element(By.ID, "answer-1").is_displayed, PATIENCE_S)
    finally:
        driver.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": False})
