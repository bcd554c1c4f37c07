"""Tests of `heimdall map` in Chromium, with a real broker and worker."""

import csv
import json
import os
import re
import signal
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import urlsplit, urlunsplit
from xml.etree import ElementTree as ET

import aio_pika
import httpx
import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from bench.map.endurance import ROUNDS, endure
from bench.map.load import fill
from examples.map.browser import counts, emulate, screenshot, until
from examples.map.demo import RunningMap, running_map
from heimdall.output.page.write import write_map
from heimdall.wire.events import EXCHANGE
from heimdall_apps.stack.broker import BrokerServer
from tests.chaos.passages import through
from tests.support.answers import EUROPE, MARKUP, second_position, timed
from tests.support.axe import axe_source, violations
from tests.support.map_page import Page, loaded, requested
from tests.support.models import metadata, tone
from tests.support.stack import management
from tests.support.station import PATIENCE_S, Publisher, Station
from tests.support.teller import Teller

OUT = Path("out/map")
KEEP = 4
AWAY_S = 6.0
"""Duration of a simulated disconnection, in seconds. It exceeds NiceGUI's default reconnect timeout."""
PYTHON_OBJECT = re.compile(r"Error\(|Errno|<\w+:|\(\d+, ")
HOSTILE = "<img src=x onerror='window.hacked=1'>"


@pytest.fixture(scope="module")
def shared_map(shared_station: Station, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningMap]:
    """Start one map server that all tests of this module share."""
    log = tmp_path_factory.mktemp("map") / "map.log"
    with running_map(shared_station.amqp_url, log, "--port", 0, "--keep", KEEP) as live_map:
        yield live_map


@pytest.fixture
def page(driver: webdriver.Chrome, shared_map: RunningMap) -> Page:
    """Load the shared map afresh in the browser."""
    return loaded(driver, shared_map)


@pytest.fixture
async def events(jobs: Publisher) -> Teller:
    """Return a publisher that sends synthetic result events to the shared map."""
    return Teller(await jobs.channel.get_exchange(EXCHANGE))


async def located(jobs: Publisher, session: str | None, seed: int, channels: int = 3) -> dict[str, Any]:
    """Submit a job in the given session and return its result."""
    headers = {} if session is None else {"session_id": session}
    body = tone(seed, channels=channels, amplitude=0.1 * 3.0**seed)
    return (await jobs.locate(body, sigmf=metadata(channels), headers=headers)).json


@pytest.mark.slow
async def test_map_shows_results_errors_and_workers(page: Page, jobs: Publisher) -> None:
    """The map shows live results, errors and workers, opens details on click, and makes no external requests."""
    first = await located(jobs, "walk", 0)
    last = await located(jobs, "walk", 2)
    await located(jobs, "drive", 1, channels=2)
    page.until_shown(receivers=3, sessions=2, fixes=3, ellipses=4)

    page.click_at(**_place(first))
    details = page.until_contains(".fix-details", "Session walk", first["job_id"])
    assert "2026-01-01T00:00:00.123456789Z" in details
    assert re.search("^Age .* when located; .* now$", details, re.MULTILINE)
    assert f"Model {first['model']['name']} version 1 (production)" in details
    assert "95 % ellipse" in details
    page.close_details()
    page.click_at(**_place(last))
    page.until_contains(".fix-details", last["job_id"])

    refused = (await jobs.locate(tone(n=100))).json
    assert "too_few_samples" in page.until_contains(".map-errors", refused["job_id"])
    page.until_contains(".map-workers", "serving", "production 1")
    screenshot(page.driver, OUT / "map.png")
    page.press(".map-errors tbody button", refused["job_id"])
    page.until_contains(".map-problem", "What to do: Make a longer recording")

    page.driver.refresh()
    page.until_shown(receivers=3, sessions=2, fixes=3, ellipses=4)
    assert all(url.startswith((page.map.url, "data:", "blob:", "about:")) for url in requested(page.driver))


@pytest.mark.slow
async def test_only_the_most_recent_fixes_of_a_session_are_kept(page: Page, jobs: Publisher) -> None:
    """The map keeps only the most recent fixes of each session, up to the number given by `--keep`.

    The test also checks the buttons that select which error ellipses are drawn.
    """
    for seed in range(KEEP + 2):
        last = await located(jobs, "kept", seed % 4)
    await located(jobs, None, 0)
    page.until_contains(".map-sessions", "(no session)")
    page.show_only("kept")
    page.until_shown(sessions=1, fixes=KEEP, ellipses=2)
    for which, ellipses in (("all", 2 * KEEP), ("none", 0), ("newest", 2)):
        page.press("button", which)
        page.until_shown(ellipses=ellipses)
    page.press(".map-sessions tbody button", "kept")
    page.until_contains(".fix-details", last["job_id"])


async def test_html_in_a_session_name_is_shown_as_text(page: Page, jobs: Publisher) -> None:
    """HTML in a session name is displayed literally in the list and the details, and is never executed."""
    await located(jobs, HOSTILE, 0)
    page.until_contains(".map-sessions", HOSTILE)
    page.press(".map-sessions tbody button", HOSTILE)
    page.until_contains(".fix-details", HOSTILE)
    assert page.driver.execute_script("return window.hacked") is None


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "evil.example"},
        {"Origin": "http://evil.example"},
        {"Origin": "http://127.0.0.1:9"},  # Another server of this machine.
        {"Host": "evil.example", "Origin": "http://evil.example"},
    ],
)
def test_requests_with_a_foreign_host_or_origin_are_rejected(shared_map: RunningMap, headers: dict[str, str]) -> None:
    """DNS rebinding and cross-origin requests get status 403 for both the page and its event socket."""
    for path in ("", "_nicegui_ws/socket.io/?EIO=4&transport=polling"):
        with pytest.raises(urllib.error.HTTPError) as refused:
            urllib.request.urlopen(urllib.request.Request(shared_map.url + path, headers=headers), timeout=PATIENCE_S)
        assert refused.value.code == 403
    with urllib.request.urlopen(shared_map.link, timeout=PATIENCE_S) as answer:
        assert answer.headers["X-Frame-Options"] == "DENY"


@pytest.mark.slow
def test_map_works_with_custom_tiles_and_a_read_only_broker_user(
    driver: webdriver.Chrome, shared_station: Station, broker: BrokerServer, tmp_path: Path
) -> None:
    """The map works with a custom tile server and a broker user who cannot publish.

    The page shows the tile attribution and explains why it cannot query the workers. The map server exits with code 0
    on SIGTERM.
    """
    with tile_server() as (url, asked):
        options = ("--port", 0, "--tiles", url + "/{z}/{x}/{y}.png", "--attribution", "Tiles by somebody")
        login = _login_of_a_client(broker, shared_station.amqp_url)
        with running_map(login, tmp_path / "map.log", *options) as live_map:
            page = loaded(driver, live_map)
            page.until_contains(".map-workers .map-note", "Workers cannot be listed", "publish to heimdall.control")
            page.until_contains(".leaflet-control-attribution", "Tiles by somebody")
            assert until(lambda: "/2/2/1.png" in asked, PATIENCE_S), asked
            assert set(asked.values()) == {live_map.url}  # OpenStreetMap refuses requests without it.
            live_map.process.stop(PATIENCE_S)
            assert live_map.process.returncode == 0, live_map.process.log_tail()
            assert "Traceback" not in live_map.process.log_tail()


@pytest.mark.slow
async def test_map_has_no_accessibility_violations(page: Page, jobs: Publisher, tmp_path: Path) -> None:
    """axe-core finds no violations at any screen size, in either theme, or with details open."""
    source = axe_source(tmp_path)
    result = await located(jobs, "readable", 0)
    refused = (await jobs.locate(tone(n=100))).json
    page.until_contains(".map-errors", refused["job_id"])
    page.press(".map-legend summary")
    try:
        for width, height, phone in ((1440, 900, False), (820, 1180, True), (390, 844, True)):
            emulate(page.driver, width, height, phone=phone)
            for _ in ("dark", "light"):
                page.press(".map-head button")
                page.press(".map-sessions tbody button", "readable")
                page.until_contains(".fix-details", "Session readable")
                page.look_at(**_place(result), zoom=15)  # So that no receiver happens to lie half beneath a control.
                page.check(source)
                page.close_details()
                if phone:
                    page.check(source)
                    page.press(".map-menu")
                    page.check(source)
        page.press(".map-errors tbody button", refused["job_id"])
        page.check(source)
    finally:
        page.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


@pytest.mark.slow
async def test_map_fills_the_screen_on_a_phone(page: Page, jobs: Publisher) -> None:
    """On a phone, the map fills the screen and the sidebar becomes a drawer."""
    await located(jobs, "mobile", 0)
    page.until_contains(".map-sessions", "mobile")
    emulate(page.driver, 390, 844, phone=True)
    try:
        page.at_rest()
        assert page.box(".leaflet-container") == [390, 844]
        assert page.width() <= 390
        assert not page.visible("#map-side")
        page.press(".map-menu")
        page.at_rest()
        assert page.visible("#map-side")
        assert page.box("#map-side")[0] == 390
        page.press(".map-menu", "Close")
        page.at_rest()
        assert not page.visible("#map-side")
    finally:
        page.driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})


@pytest.mark.slow
async def test_sessions_and_fixes_can_be_navigated_by_keyboard(page: Page, jobs: Publisher) -> None:
    """A session's Earlier button is one tab away and keeps the focus, and Escape returns to the session."""
    first = await located(jobs, "typed", 0)
    second = await located(jobs, "typed", 2)
    page.until_contains(".map-sessions", "typed")
    assert page.tab_to(lambda: page.focused() == "typed"), page.focused()
    page.keys(Keys.ENTER)
    page.until_contains(".fix-details", second["job_id"])
    page.keys(Keys.TAB, Keys.ENTER)
    page.until_contains(".fix-details", first["job_id"])
    page.keys(Keys.ENTER)  # There is no earlier fix.
    assert page.focused() == "Earlier"
    page.keys(Keys.ESCAPE)
    assert (page.focused(), page.text(".fix-details")) == ("typed", "")


@pytest.mark.slow
async def test_hidden_or_filtered_sessions_are_not_drawn(page: Page, jobs: Publisher) -> None:
    """Sessions can be hidden individually or filtered by name, and "Show all" restores them."""
    await located(jobs, "seen-a", 0)
    await located(jobs, "seen-b", 1)
    page.until_contains(".map-sessions", "seen-a", "seen-b")
    shown = counts(page.driver)["sessions"]
    page.press("input[aria-label='Show seen-a']")
    page.until_shown(sessions=shown - 1)
    page.show_only("seen-b")
    page.until_shown(sessions=1)
    page.press(".map-sessions button", "Show all")
    page.until_shown(sessions=shown)


@pytest.mark.slow
async def test_uploaded_file_can_be_replayed_with_the_time_slider(page: Page, jobs: Publisher, tmp_path: Path) -> None:
    """A file from `follow --geojson-seq` replaces the live view, and can be played or browsed by time."""
    results = [await located(jobs, "taped", seed) for seed in (0, 1, 2)]
    text = ""
    for number, result in enumerate(results):
        for feature in result["geojson"]["features"]:
            feature["properties"]["capture_time"] = f"2026-01-01T00:00:{10 * number:02}Z"
            text += "\x1e" + json.dumps(feature) + "\n"
    (tmp_path / "tape.geojsonl").write_text(text, encoding="utf-8")
    page.replay(tmp_path / "tape.geojsonl")
    page.until_shown(sessions=1, fixes=3)
    page.until_contains(".map-banner", "Replaying tape.geojsonl")
    page.slide(".map-time input", 600)
    page.until_shown(fixes=2)
    page.until_contains(".map-time", "2026-01-01 00:00:12")
    page.slide(".map-time input", 0)
    page.until_shown(fixes=1)
    page.press(".map-time button[aria-label^=Speed]")  # Ten times as fast.
    page.press(".map-time button", "▶")
    page.until_shown(fixes=3)
    page.press("button", "Back to live results")
    assert until(lambda: not page.text(".map-banner").startswith("Replaying"), PATIENCE_S)


@pytest.mark.slow
def test_invalid_file_shows_an_error_and_is_not_replayed(page: Page, tmp_path: Path) -> None:
    """Opening an invalid file shows what is wrong with it, and the map stays in live mode."""
    for name, text, message in (
        ("a.geojsonl", '{"type": "Feature"}\n{"', "line 2"),
        ("b.geojson", "{}", "contains no fixes"),
    ):
        (tmp_path / name).write_text(text, encoding="utf-8")
        page.replay(tmp_path / name)
        page.until_contains("#map-side .map-note[role=status]", name, message)
    assert not page.text(".map-banner").startswith("Replaying")


@pytest.mark.slow
async def test_visible_fixes_can_be_exported(page: Page, jobs: Publisher, tmp_path: Path) -> None:
    """The GeoJSON, CSV and Cursor on Target exports contain exactly the visible fixes."""
    result = await located(jobs, "saved", 0)
    page.until_contains(".map-sessions", "saved")
    page.show_only("saved")
    page.until_shown(sessions=1)
    for kind, name in (("GeoJSON", "heimdall.geojson"), ("CSV", "heimdall.csv"), ("CoT", "heimdall.cot.xml")):
        page.export(kind, tmp_path / name)
    collection = json.loads((tmp_path / "heimdall.geojson").read_text())
    assert [feature["properties"]["job_id"] for feature in collection["features"]] == 3 * [result["job_id"]]
    head, row = csv.reader((tmp_path / "heimdall.csv").read_text().splitlines())
    assert dict(zip(head, row, strict=True))["job_id"] == result["job_id"]
    assert dict(zip(head, row, strict=True))["warnings"] == collection["features"][-1]["properties"]["warnings"]
    event = ET.fromstring((tmp_path / "heimdall.cot.xml").read_text())
    assert event.get("uid") == "heimdall.saved"
    largest_m = max(ellipse["semi_major_m"] for ellipse in result["ellipses"])
    assert float(event.find("detail/shape/ellipse").get("major")) == pytest.approx(2 * largest_m, abs=0.1)


@pytest.mark.slow
def test_link_to_the_current_view_is_copied_to_the_clipboard(page: Page) -> None:
    """Copying a link works even without the Clipboard API, which browsers offer only over HTTPS."""
    page.driver.execute_script("Object.defineProperty(navigator, 'clipboard', { value: undefined })")
    page.driver.find_element(By.XPATH, "//button[text()='Link to this view']").click()
    page.until_contains(".map-side", "Copied")
    page.driver.find_element(By.CSS_SELECTOR, "[placeholder='Find a place']").send_keys(Keys.CONTROL, "v")
    pasted = "return document.querySelector(\"[placeholder='Find a place']\").value"
    assert page.driver.execute_script(pasted) == page.driver.current_url


@pytest.mark.slow
def test_place_name_search_works_offline(page: Page) -> None:
    """The place search ignores accents and case, and choosing a match moves the map there."""
    page.type("input[aria-label='Find a place']", "torino")
    page.type("input[aria-label='Find a place']", "zuri")
    page.until_contains(".map-found", "CH")
    page.press(".map-found button")
    page.until_contains(".place-name", "Z")


@pytest.mark.slow
async def test_map_warns_of_missing_results_and_broker_failures(
    driver: webdriver.Chrome, amqp_url: str, tmp_path: Path
) -> None:
    """The map shows a warning if results stop arriving, the broker hangs or the exchange is deleted.

    The map resubscribes automatically once the exchange exists again.
    """

    def is_ready() -> bool:
        return httpx.get(f"{live_map.url}health/ready", trust_env=False).is_success

    async with await aio_pika.connect(amqp_url) as connection:
        channel = await connection.channel()
        teller = Teller(await channel.declare_exchange(EXCHANGE, "topic", durable=True))
        with through(amqp_url) as (proxy, url), running_map(url, tmp_path / "map.log", "--port", 0) as live_map:
            page = loaded(driver, live_map)
            assert until(is_ready, PATIENCE_S)
            await channel.exchange_delete(EXCHANGE)
            assert not PYTHON_OBJECT.search(page.until_contains(".map-banner.ill", EXCHANGE))
            assert not is_ready()
            await channel.declare_exchange(EXCHANGE, "topic", durable=True)
            page.until_contains(".map-gap", "results may be missing")
            proxy.reset_all()
            assert not PYTHON_OBJECT.search(page.until_contains(".map-banner.missed", "onnection reset"))
            await teller.locate("after-the-gap")
            page.until_shown(fixes=1)
            page.until_contains(".map-banner", "No results for")
            proxy.black_hole = True
            page.until_contains(".map-banner.ill", "does not respond")
            proxy.black_hole = False
            proxy.reset_all()


@pytest.mark.slow
def test_page_warns_when_the_map_server_stops_responding(page: Page) -> None:
    """If the `heimdall map` process freezes, the page shows a warning instead of appearing live."""
    os.kill(page.map.process.pid, signal.SIGSTOP)
    try:
        page.until_contains(".map-banner.ill", "The server of this page has been silent")
    finally:
        os.kill(page.map.process.pid, signal.SIGCONT)


@pytest.mark.slow
async def test_page_catches_up_after_a_lost_connection(page: Page, jobs: Publisher) -> None:
    """After a lost connection, as when a phone sleeps, the page catches up without reloading."""
    script = """
        window.same = true;
        socket.io.reconnectionDelay(arguments[0]).reconnectionDelayMax(arguments[0]).randomizationFactor(0);
        socket.io.engine.close();
    """
    page.driver.execute_script(script, 1000 * AWAY_S)
    await located(jobs, "away", 0)
    page.until_contains(".map-sessions", "away")
    assert page.driver.execute_script("return window.same")


@pytest.mark.slow
async def test_receivers_with_the_same_name_keep_their_own_positions_on_the_map(page: Page, events: Teller) -> None:
    """Each fix is linked to its own receiver's position, even if receivers share an id or have moved."""

    def joined() -> list[float]:
        lines = "own.ellipses.drawn.get(own.selected).group.getLayers().map((line) => line.getLatLngs?.()[1]?.lng)"
        return [longitude for longitude in page.own(lines) if longitude is not None]

    page.show_only("same-")
    for number, (publisher, longitude) in enumerate([("alice", 7.0), ("bob", 8.0), ("bob", 9.0)]):
        receiver = {"id": "twin", "geolocation": {"type": "Point", "coordinates": [longitude, 45.0]}}
        await events.locate(
            f"j{number}", session_id=f"same-{publisher}", publisher=publisher, receivers_used=[receiver]
        )
        page.until_shown(fixes=number + 1)
    assert len(page.driver.find_elements(By.CSS_SELECTOR, "[title='Receiver twin']")) == 2
    page.press(".map-sessions tbody button", "alice")
    assert joined() == [7.0]
    page.press(".map-sessions tbody button", "bob")
    assert joined() == [9.0]
    page.press(".map-details button", "Earlier")
    assert joined() == [8.0]


@pytest.mark.slow
async def test_one_fix_is_counted_in_the_singular_and_drawn_over_the_receivers_names(page: Page, events: Teller):
    """On a small screen, names and fixes often share a spot."""
    page.show_only("single")
    receiver = {"id": "mast", "geolocation": {"type": "Point", "coordinates": [7.5, 45.0]}}
    await events.locate("only", session_id="single", receivers_used=[receiver])
    page.until_contains(".map-counts", " 1 session · 1 fix · ")
    layer = "return Number(getComputedStyle(document.querySelector(arguments[0]).closest('.leaflet-pane')).zIndex)"
    assert page.driver.execute_script(layer, ".receiver-name") < page.driver.execute_script(layer, ".fix-canvas")


@pytest.mark.slow
async def test_track_and_alternative_position_are_drawn(page: Page, events: Teller) -> None:
    """A track and a fix's alternative position each get an ellipse.

    Clicking the alternative position opens the details of the fix, including the track's speed.
    """
    page.show_only("tracked")
    for second in range(KEEP):
        position = {"latitude": 45.0 + 0.002 * (-1) ** second, "longitude": 7.6 + 0.01 * second}
        changes = {
            "position": position,
            "capture_time": f"2026-01-01T00:00:{5 * second:02}Z",
            "covariance_m2": [[9e4, 0], [0, 9e4]],
        }
        other = second_position(45.01, 7.6) if second == KEEP - 1 else None
        await events.locate(f"t{second}", session_id="tracked", second_position=other, flags=["novel"], **changes)
    page.until_shown(fixes=KEEP, ellipses=2)
    page.look_at(45.01, 7.62, 13)
    assert page.own("[...own.ellipses.drawn.values()].map(({ group }) => group.getLayers().length)") == [3]
    page.click_at(45.01, 7.6)
    page.until_contains(".fix-details", "Also fits 45.010000° N", f"Track {KEEP} fixes", "m/s", "Warnings novel")
    screenshot(page.driver, OUT / "track.png")


@pytest.mark.slow
def test_fifty_thousand_fixes_are_drawn(driver: webdriver.Chrome, shared_station: Station, tmp_path: Path) -> None:
    """The map draws 50 sessions of 1,000 fixes each. `python -m bench.map.load` measures the speed."""
    with running_map(shared_station.amqp_url, tmp_path / "map.log", "--port", 0) as empty:
        page = loaded(driver, empty)
        fill(driver, sessions=50, each=1000)
        page.until_shown(sessions=50, fixes=50_000)


@pytest.mark.slow
def test_html_report_is_self_contained_responsive_and_accessible(driver: webdriver.Chrome, tmp_path: Path) -> None:
    """The HTML report loads no other files, fits a phone, opens details on click, and passes axe-core."""
    answers = [(MARKUP, timed(EUROPE, ids=MARKUP)), ("b", timed(EUROPE, fix=(49.0, 7.0), flags=["poor_geometry"]))]
    write_map(tmp_path / "one.html", answers[:1])
    write_map(tmp_path / "two.html", answers)
    driver.get("about:blank")
    driver.get_log("performance")
    try:
        emulate(driver, 390, 844, phone=True)
        driver.get((tmp_path / "one.html").as_uri())
        assert MARKUP in driver.find_element(By.TAG_NAME, "main").text
        assert driver.execute_script("return [document.images.length, document.documentElement.scrollWidth]") == [
            0,
            390,
        ]
        assert [picture.size["width"] > 350 for picture in driver.find_elements(By.TAG_NAME, "svg")] == [True, True]
    finally:
        driver.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
    driver.get((tmp_path / "two.html").as_uri())
    warning = driver.find_element(By.CSS_SELECTOR, "#answer-1 .warnings")
    assert not warning.is_displayed()
    driver.find_element(By.CSS_SELECTOR, "a[href='#answer-1'] path").click()
    assert until(warning.is_displayed, PATIENCE_S)
    assert requested(driver) == {(tmp_path / name).as_uri() for name in ("one.html", "two.html")}
    assert not violations(driver, axe_source(tmp_path))


@pytest.mark.slow
def test_memory_use_stays_bounded_under_continuous_results(
    shared_station: Station, driver: webdriver.Chrome, tmp_path: Path
) -> None:
    """The page's DOM size and memory use stay bounded while results keep arriving.

    The test sends ten results per second from changing sessions, and checks that every result is shown.
    """
    figures = endure(driver, shared_station.amqp_url, 15.0, tmp_path / "map.log")
    assert figures.results == figures.published == 150 + ROUNDS
    nodes, nodes_last = figures.nodes
    assert nodes_last < 1.25 * nodes, figures.line()
    assert figures.rss_growth < 0.1, figures.line()


def _login_of_a_client(broker: BrokerServer, url: str) -> str:
    """Create a broker user who can receive events but not publish, and return their AMQP URL."""
    parts = urlsplit(url)
    management(broker, "PUT", "/users/looker", {"password": "looks", "tags": ""})
    rights = {"configure": "^amq\\.gen-.*", "write": "^amq\\.gen-.*", "read": "^(amq\\.gen-.*|heimdall\\.events)$"}
    management(broker, "PUT", f"/permissions/{parts.path.removeprefix('/')}/looker", rights)
    return urlunsplit(parts._replace(netloc=f"looker:looks@{parts.hostname}:{parts.port}"))


def _place(result: dict[str, Any]) -> dict[str, float]:
    return {name: result["position"][name] for name in ("latitude", "longitude")}


@contextmanager
def tile_server() -> Iterator[tuple[str, dict[str, str | None]]]:
    """Run a tile server that always answers 404 and records each request's path and referrer."""
    asked: dict[str, str | None] = {}

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            asked[self.path] = self.headers["Referer"]
            self.send_error(404)

        log_message: Callable[..., None] = lambda *_: None

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    thread = Thread(target=server.serve_forever)
    thread.start()
    try:
        yield f"http://127.0.0.1:{server.server_port}", asked
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
