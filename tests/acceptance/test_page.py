"""The page of `--map` in a real browser: zoom, pan, taps, and a live page that reloads itself."""

import re

import numpy as np
import pytest
from selenium.webdriver import ActionChains, Keys
from selenium.webdriver.common.actions.wheel_input import ScrollOrigin
from selenium.webdriver.common.by import By

from examples.map.browser import emulate, until
from heimdall.geo.wgs84 import distance_m
from heimdall.output.entries import Found
from heimdall.output.page.document import Page
from tests.support.answers import EUROPE, timed
from tests.support.station import PATIENCE_S

HOSTILE = "</script><img src=x onerror='window.hacked=1'>\"'"
A, B = (50.0, 9.0), (50.0, 9.003)
"""215 m apart, which is a tenth of a pixel on a map of the receivers."""
CENTRES = """return [...document.querySelector('svg.map').querySelectorAll(arguments[0])]
  .map((one) => one.getBoundingClientRect()).map((box) => [box.x + box.width / 2, box.y + box.height / 2, box.width])"""


@pytest.fixture
def driver(driver):
    """Of a desktop's size. No page may log an error, or run a user's text."""
    emulate(driver, 1200, 900)
    yield driver
    assert driver.execute_script("return [window.hacked, document.images.length]") == [None, 0]
    assert [line for line in driver.get_log("browser") if line["level"] == "SEVERE"] == []


@pytest.fixture
def allow_reload(driver):
    """Holds back each loaded page's timer until this is called, so that no reload comes between two steps of a test."""
    source = "{ const set = setInterval; window.setInterval = (run, ms) => set(() => window.mayReload && run(), ms); }"
    script = driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": source})
    yield lambda: driver.execute_script("window.mayReload = true")
    driver.execute_cdp_cmd("Page.removeScriptToEvaluateOnNewDocument", script)


def found(name, at):
    """A fix whose source is its name."""
    return Found(name, timed((at, *EUROPE[1:])), name)


def opened(driver, path, entries, **options):
    """Write a page and open it. Returns the page, and its first map."""
    page = Page(is_monitor=bool(options))
    page.add(entries)
    page.write(path, **options)
    driver.get(path.as_uri())
    return page, driver.find_element(By.CSS_SELECTOR, "svg.map")


def centres(driver, selector=".fix"):
    """x, y and width on the screen of the first map's elements."""
    return np.array(driver.execute_script(CENTRES, selector))


def apart_m(driver):
    """The distance of the first two fixes, by the scale bar."""
    number, unit = driver.find_element(By.CSS_SELECTOR, "text.length").text.split()
    first, second = centres(driver)[:2, :2]
    return np.hypot(*first - second) / centres(driver, "path.scale")[0, 2] * float(number) * {"m": 1, "km": 1e3}[unit]


def touch(driver, *steps):
    """Put fingers on the screen, move them through each step, and lift them."""
    for index, fingers in enumerate([*steps, []]):
        kind = "touchEnd" if not fingers else "touchMove" if index else "touchStart"
        points = [{"x": float(x), "y": float(y), "id": number} for number, (x, y) in enumerate(fingers)]
        driver.execute_cdp_cmd("Input.dispatchTouchEvent", {"type": kind, "touchPoints": points})


def tapped(driver):
    """The row under the first map."""
    return driver.execute_script("return document.querySelector('.tapped')?.textContent ?? ''")


def test_mouse_and_keyboard_zoom_and_pan_and_the_scale_follows(driver, tmp_path):
    """Symbols keep their size, and a name that had no room appears."""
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


def test_on_a_phone_two_fingers_zoom_and_a_tap_shows_the_row(driver, tmp_path):
    """Among a thousand fixes, also of one that has no section."""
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
    """Until the last one, which is written when the command ends."""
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


def test_the_page_is_whole_without_javascript(driver, tmp_path):
    """A fix is a link to its section."""
    driver.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": True})
    try:
        _, svg = opened(driver, tmp_path / "page.html", [found("a", A), found("b", (49.0, 7.0))])
        assert re.fullmatch(r"\d+ km", svg.find_element(By.CSS_SELECTOR, "text.length").text)
        assert not driver.find_elements(By.TAG_NAME, "button")
        svg.find_element(By.CSS_SELECTOR, "a[href='#answer-1'] path").click()
        assert until(driver.find_element(By.ID, "answer-1").is_displayed, PATIENCE_S)
    finally:
        driver.execute_cdp_cmd("Emulation.setScriptExecutionDisabled", {"value": False})
