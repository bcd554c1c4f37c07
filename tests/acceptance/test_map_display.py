"""Tests that the live map shows what is true: doubts, ages, gaps and coordinates. The results are built here."""

import csv
import io
import json
import re
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aio_pika
import pytest
from selenium import webdriver
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

from examples.map.browser import until
from examples.map.demo import RunningMap, running_map
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.output.entries import Found
from heimdall.output.exports.export import ExportOptions
from heimdall.output.exports.geojson import GeojsonSequence
from heimdall.output.exports.table import CsvTable
from heimdall.wire.events import COMPLETE, EXCHANGE
from heimdall.wire.result import LocalizationResult
from heimdall_apps.stack.broker import BrokerServer
from tests.support.answers import FIJI, SMALL, timed
from tests.support.map_page import Page, loaded, requested
from tests.support.nginx import documented_location, running_nginx
from tests.support.stack import fresh_vhost
from tests.support.station import PATIENCE_S
from tests.support.teller import Teller

HERE, THERE = (45.05, 7.65), (45.08, 7.75)
RECEIVERS = ((45.1, 7.55), (45.0, 7.7), (45.12, 7.68))
HOLLOW, LAND = "#ffffff", "#f4f1e8"
"""The colours of the light theme inside a doubtful fix, and of the land."""


def fix(job_id: str, session: str, at: tuple[float, float] = HERE, **changes: Any) -> LocalizationResult:
    """Build a result with an ellipse of 40 m, which was recorded long ago."""
    return timed((at, *RECEIVERS), session_id=session, **changes).model_copy(update={"job_id": job_id})


def fix_in_a_room(frame: LocalFrame, x_m: float, y_m: float) -> LocalizationResult:
    """Build a result of the session `tag`, at a distance from the frame's origin."""
    corners = [(x_m, y_m), (0, 0), (12, 0), (6, 8)]
    network = [LocalFrame().degrees(*corner) for corner in corners]
    local = {"x_m": frame.origin_x_m + x_m, "y_m": frame.origin_y_m + y_m}
    ellipse = SMALL | {"semi_major_m": 0.4, "semi_minor_m": 0.2}
    return timed(network, session_id="tag", local_position=local, ellipse=ellipse, ellipses=[ellipse])


async def tell(events: Teller, *results: LocalizationResult, **further: Any) -> None:
    """Publish results as events, with further JSON fields."""
    for result in results:
        await events.tell(COMPLETE, result.model_dump(mode="json") | further)


def written(export: type[CsvTable | GeojsonSequence], *results: LocalizationResult) -> bytes:
    """Return the file that a command writes for some results."""
    file = io.BytesIO()
    entries = [Found(result.job_id, result) for result in results]
    export(file.write, ExportOptions(begins_file=True)).add(entries)
    return file.getvalue()


def records(table: bytes) -> list[dict[str, str | float]]:
    """Parse a CSV file that has a byte-order mark."""
    assert table.startswith("\N{BYTE ORDER MARK}".encode())
    rows = csv.DictReader(table.decode("utf-8-sig").splitlines())
    return [
        {name: float(cell) if re.fullmatch(r"-?[\d.]+", cell) else cell for name, cell in row.items()} for row in rows
    ]


@pytest.fixture(scope="module")
def amqp_url(broker: BrokerServer) -> Iterator[str]:
    """Yield one virtual host for the module. A new map knows none of its earlier results."""
    with fresh_vhost(broker) as url:
        yield url


@pytest.fixture(scope="module")
def shared_map(amqp_url: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningMap]:
    """Start a map for the tests that filter their sessions by name."""
    with running_map(amqp_url, tmp_path_factory.mktemp("map") / "map.log", "--port", 0) as live_map:
        yield live_map


@pytest.fixture
async def events(amqp_url: str) -> AsyncIterator[Teller]:
    """Yield a publisher of events."""
    async with await aio_pika.connect(amqp_url) as connection:
        yield Teller(await (await connection.channel()).declare_exchange(EXCHANGE, "topic", durable=True))


@pytest.fixture
def page(driver: webdriver.Chrome, events: Teller, shared_map: RunningMap) -> Page:
    """Load the shared map afresh."""
    return loaded(driver, shared_map)


@pytest.fixture
def empty_page(driver: webdriver.Chrome, events: Teller, amqp_url: str, tmp_path: Path) -> Iterator[Page]:
    """Load a map of the test's own, for tests of the view, which includes every receiver."""
    with running_map(amqp_url, tmp_path / "map.log", "--port", 0) as live_map:
        yield loaded(driver, live_map)


async def test_newest_doubtful_fix_is_hollow_and_marked_in_the_list(page: Page, events: Teller) -> None:
    """Neither the track's end, nor a small ellipse, nor a receiver is painted into the hollow."""
    page.show_only("hollow-")
    mast = {"id": "mast", "geolocation": {"type": "Point", "coordinates": THERE[::-1]}}
    await tell(events, fix("a", "hollow-good"))
    await tell(events, fix("b", "hollow-bad", THERE, flags=["inconsistent"], receivers_used=[mast]))
    page.until_shown(fixes=2, ellipses=2)
    page.look_at(*HERE, 11)
    page.until_colour(page.colour_of("hollow-good"), *HERE)
    for right_px in (-3, 0, 2):
        page.until_colour(HOLLOW, *THERE, right_px)
    assert re.findall(r"(hollow-\w+)\s*doubtful", page.text(".map-sessions")) == ["hollow-bad"]

    await tell(events, fix("c", "hollow-bad", (45.02, 7.75)))
    assert until(lambda: "doubtful" not in page.text(".map-sessions"), PATIENCE_S)


@pytest.mark.parametrize("has_features", [True, False])
async def test_each_candidate_has_its_own_ellipse(
    page: Page, events: Teller, tmp_path: Path, *, has_features: bool
) -> None:
    """The likely positions of a doubtful fix are drawn, listed, exported and replayed, also for a compact result."""
    session, places = f"likely-{has_features}", (HERE, THERE)
    small = SMALL | {"semi_major_m": 900.0, "semi_minor_m": 900.0, "confidence": 0.68}
    own = {"ellipse": small, "covariance_m2": [[3.5e5, 0.0], [0.0, 3.5e5]]}
    candidates = [{"position": {"latitude": north, "longitude": east}, **own} for north, east in places]
    result = fix("two", session, flags=["poor_geometry"])
    for rank, (north, east) in enumerate(places if has_features else (), 1):
        ring = [[east - 0.01, north - 0.01], [east + 0.01, north - 0.01], [east + 0.01, north + 0.01]]
        geometry = {"type": "Polygon", "coordinates": [[*ring, [east - 0.01, north + 0.01], ring[0]]]}
        properties = {"kind": "candidate", "rank": rank, "confidence": 0.68}
        result.geojson["features"] = [
            *result.geojson["features"],
            {"type": "Feature", "geometry": geometry, "properties": properties},
        ]
    page.show_only(session)
    await tell(events, result, candidates=candidates)
    page.until_shown(fixes=1, ellipses=3)
    page.look_at(*HERE, 12)
    page.until_colour(LAND, *THERE, -50)
    assert page.colour_at(*THERE, -15) != LAND
    page.click_at(*THERE)
    page.until_contains(".map-details", "Doubtful fix", "Candidate 2 45.080000° N 7.750000° E, 68% 900 m x 900 m")

    exported = page.export("GeoJSON", tmp_path / "heimdall.geojson")
    kinds = [
        (f["properties"]["kind"], f["properties"].get("rank")) for f in json.loads(exported.read_text())["features"]
    ]
    assert kinds == [("ellipse", None), ("candidate", 1), ("candidate", 2), ("fix", None)]
    (tmp_path / "saved.geojsonl").write_bytes(written(GeojsonSequence, result))
    page.press(".map-sessions button", "Show all")
    page.replay(tmp_path / "saved.geojsonl")
    page.until_contains(".map-banner", "Replaying")
    page.until_shown(fixes=1, ellipses=2 if has_features else 0)


async def test_age_of_a_session_grows_while_nothing_arrives(page: Page, events: Teller) -> None:
    """The column "Last" does not stay at "now"."""
    page.show_only("ageing")
    await tell(events, fix("a", "ageing"))
    page.until_shown(fixes=1)
    assert until(lambda: re.search(r"ageing\s+1 \d+ s", page.text(".map-sessions")) is not None, PATIENCE_S)


async def test_page_says_when_it_shows_the_past_and_is_live_after_playing(page: Page, events: Teller) -> None:
    """New fixes appear again once Play has reached the end."""
    page.show_only("played")
    await tell(events, *(fix(f"{n}", "played", capture_time=f"2026-01-09T15:00:0{n}Z") for n in (1, 3)))
    page.until_shown(fixes=2)
    page.slide(".map-time input", 0)
    page.until_contains(".map-banner", "Showing the past")
    page.press(".map-time button", "▶")
    page.until_contains(".map-time output", "live")
    await tell(events, fix("later", "played", capture_time="2026-01-09T15:00:04Z"))
    page.until_shown(fixes=3)
    assert "the past" not in page.text(".map-banners")


async def test_page_says_that_its_server_was_restarted(
    driver: webdriver.Chrome, events: Teller, amqp_url: str, tmp_path: Path
) -> None:
    """A page that reloads itself after a restart says that the earlier results are gone."""
    with running_map(amqp_url, tmp_path / "first.log", "--port", 0) as live_map:
        page = loaded(driver, live_map)
        await tell(events, fix("a", "before"))
        page.until_shown(fixes=1)
        page.until_contains(".map-since", "The map started at", "Earlier results are not shown")
        assert not page.text(".map-banner.missed")
    with running_map(amqp_url, tmp_path / "second.log", "--port", urlsplit(live_map.url).port):
        page.until_contains(".map-banner.missed", "The map was restarted at", "Earlier results are not shown")
        page.press(".map-banner.missed button", "Dismiss")
        assert until(lambda: not page.text(".map-banner.missed"), PATIENCE_S)
        page.until_contains(".map-since", "restarted")


@pytest.mark.parametrize(("width", "height", "phone"), [(1280, 800, False), (390, 844, True)])
async def test_nothing_covers_the_details_or_their_fix(
    page: Page, events: Teller, width: int, height: int, *, phone: bool
) -> None:
    """The details stay in place while the view follows their session, and close when it is hidden."""
    session = f"read-{width}"
    page.show_only(session)
    await tell(events, fix("first", session))
    page.until_shown(fixes=1)
    with page.screen(width, height, phone=phone):
        page.press(".map-sessions button.text", session)
        page.until_contains(".fix-details", "Job first")
        page.at_rest()
        assert until(lambda: page.sees(*HERE), PATIENCE_S)
        page.press(f"[aria-label='Follow {session}']")
        await tell(events, fix("second", session, (46.0, 9.0)))
        assert until(lambda: page.sees(46.0, 9.0), PATIENCE_S)
        assert page.covered(".map-details button, .fix-details tr:nth-child(-n + 4) > *") == []
        page.press(f"[aria-label='Show {session}']")
        assert until(lambda: not page.text(".map-details"), PATIENCE_S)


async def test_fix_of_an_old_recording_is_new_when_it_arrives(page: Page, events: Teller) -> None:
    """It has the ellipse, although its session has a later recording, and it has not faded when the next arrives."""
    page.show_only("archive")
    await tell(events, fix("recent", "archive", HERE, capture_time="2026-01-09T15:00:02Z"))
    await tell(events, fix("old", "archive", THERE, capture_time="2020-01-01T00:00:00Z"))
    page.until_shown(fixes=2)
    assert page.own("[...own.ellipses.drawn.keys()].map((fix) => fix.job_id)") == ["old"]
    await tell(events, fix("next", "archive", (45.02, 7.75)))
    page.until_shown(fixes=3)
    page.look_at(*HERE, 11)
    page.until_colour(page.colour_of("archive"), *THERE)


@pytest.mark.parametrize("means", ["button", "keyboard"])
async def test_new_fix_does_not_override_the_users_zoom(page: Page, events: Teller, means: str) -> None:
    """The view stays as the user has set it, until they ask to see everything."""
    session = f"zoomed-{means}"
    page.show_only(session)
    await tell(events, fix("near", session))
    page.until_shown(fixes=1)
    zoom = page.own("own.map.getZoom()")
    if means == "button":
        page.driver.find_element(By.CSS_SELECTOR, ".leaflet-control-zoom-in").click()
    else:
        page.driver.find_element(By.CSS_SELECTOR, ".leaflet-container").send_keys(Keys.ADD)
    assert until(lambda: page.own("own.map.getZoom()") == zoom + 1, PATIENCE_S)
    page.at_rest()
    await tell(events, fix("far", session, (60.0, 30.0)))
    page.until_shown(fixes=2)
    assert page.own("own.map.getZoom()") == zoom + 1
    page.press(".map-tool button", "⤢")
    assert until(lambda: page.sees(60.0, 30.0), PATIENCE_S)


async def test_local_metres_are_drawn_and_exported_as_metres(empty_page: Page, events: Teller, tmp_path: Path) -> None:
    """A room fills the view, on a grid in metres. It never shares the view with geographic fixes."""
    page, result = empty_page, fix_in_a_room(LocalFrame(400_000, 5_000_000), 4, 3)
    await tell(events, result)
    page.until_shown(fixes=1, receivers=3)
    labels = page.until_contains(".leaflet-graticule-pane", "x 400004 m", "y 5000004 m")
    assert "°" not in labels
    page.until_colour("#ffffff", *LocalFrame().degrees(9.3, 3.3))
    page.click_at(*LocalFrame().degrees(12, 0))
    page.until_contains(".fix-details", "Receiver rx1", "x 400012.000 m, y 5000000.000 m")

    (row,) = records(page.export("CSV", tmp_path / "heimdall.csv").read_bytes())
    assert (row["x_m"], row["y_m"], row["latitude"]) == (400_004, 5_000_003, "")
    assert not page.driver.find_element(By.XPATH, "//button[text()='CoT']").is_enabled()
    exported = page.export("GeoJSON", tmp_path / "heimdall.geojson")

    await tell(events, fix("outdoors", "van"))
    page.until_contains(".map-frames", "world", "local metres")
    page.until_shown(fixes=1, receivers=3)
    page.press(".map-sessions button.text", "van")
    page.until_contains(".leaflet-graticule-pane", "° N")
    page.replay(exported)
    page.until_contains(".leaflet-graticule-pane", "x 400004 m")


async def test_network_across_the_antimeridian_is_drawn_and_exported_whole(
    empty_page: Page, events: Teller, tmp_path: Path
) -> None:
    """The view holds the fixes and receivers of both sides, and not the rest of the world."""
    page, places = empty_page, {"west": (-17.0, 179.9), "east": (-17.4, -179.6)}
    await tell(events, *(timed(FIJI, fix=at, session_id=name) for name, at in places.items()))
    page.until_shown(fixes=2, receivers=3)
    assert page.own("own.map.getBounds().getEast() - own.map.getBounds().getWest()") < 10
    for name, at in places.items():
        page.until_colour(page.colour_of(name), *at)
    assert page.covered(".receiver") == []
    ellipses = "[...own.ellipses.drawn.values()].map(({ group }) => group.getBounds())"
    assert page.own(f"{ellipses}.map((bounds) => own.map.getBounds().contains(bounds))") == [True, True]
    page.until_contains(".leaflet-graticule-pane", "179.5° E", "179.5° W")
    rows = records(page.export("CSV", tmp_path / "heimdall.csv").read_bytes())
    assert {row["session_id"]: (row["latitude"], row["longitude"]) for row in rows} == places


async def test_csv_has_the_commands_columns(page: Page, events: Teller, tmp_path: Path) -> None:
    """The export has the command's cells, byte-order mark and protection from formulas."""
    result = fix("saved", '=table,"é"', flags=["inconsistent"])
    page.show_only("=table")
    await tell(events, result)
    page.until_shown(fixes=1)
    (row,) = records(page.export("CSV", tmp_path / "heimdall.csv").read_bytes())
    (expected,) = records(written(CsvTable, result))
    assert list(row.items())[: len(expected)] == list(expected.items())
    assert (row["semi_major_95_m"], row["session_id"]) == (40, """'=table,"é\"""")


async def test_error_shows_its_session(page: Page, events: Teller) -> None:
    """Both the list and the dialog name it."""
    await events.fail("broken", session_id="night shift")
    page.until_contains(".map-errors", "session night shift")
    page.press(".map-errors button", "broken")
    page.until_contains(".map-problem", "Session: night shift")


def test_file_with_a_cut_line_is_replayed(page: Page, tmp_path: Path) -> None:
    """The whole records are shown, also those appended after the cut, and the page says what it has skipped."""
    first, cut, appended = (written(GeojsonSequence, fix(name, "tape")) for name in "abc")
    (tmp_path / "cut.geojsonl").write_bytes(first + cut[:50] + appended + cut[:50])
    page.replay(tmp_path / "cut.geojsonl")
    page.until_contains(".map-banner", "Replaying")
    page.until_shown(sessions=1, fixes=2)
    page.until_contains("#map-side .map-note[role=status]", "skipped 2 lines", "from line 2")


def test_export_without_the_columns_of_a_table_is_replayed(page: Page, tmp_path: Path) -> None:
    """The map of release 0.10.0 saved only these properties."""
    properties = {"kind": "fix", "job_id": "kept", "sample": 2, "session_id": "archive", "publisher": None}
    properties |= {"capture_time": None, "model_version": "3", "flags": "inconsistent", "warnings": "they disagree"}
    feature = {"type": "Feature", "geometry": {"type": "Point", "coordinates": HERE[::-1]}, "properties": properties}
    (tmp_path / "old.geojson").write_text(json.dumps({"type": "FeatureCollection", "features": [feature]}))
    page.replay(tmp_path / "old.geojson")
    page.until_contains(".map-banner", "Replaying")
    page.press(".map-sessions button.text", "archive")
    page.until_contains(".map-details", "Doubtful fix", "they disagree", "kept/2")
    (row,) = records(page.export("CSV", tmp_path / "heimdall.csv").read_bytes())
    assert (row["latitude"], row["longitude"], row["job_id"], row["flags"]) == (*HERE, "kept", "inconsistent")


def test_place_search_says_if_nothing_matches(page: Page) -> None:
    """It also says which places it knows."""
    page.type("input[aria-label='Find a place']", "Nowhereville")
    page.until_contains(".map-not-found", "No town of 30,000 people or more", "Nowhereville")


async def test_map_works_behind_nginx_under_a_path_prefix(
    driver: webdriver.Chrome, events: Teller, shared_map: RunningMap, tmp_path: Path
) -> None:
    """With the manual's configuration, the page loads its files and gets live results over a WebSocket."""
    with running_nginx(documented_location("docs/map.md", "/map/", shared_map.url), tmp_path) as origin:
        driver.get("about:blank")
        requested(driver)
        page = loaded(driver, shared_map, f"{origin}/map/?{urlsplit(shared_map.link).query}")
        page.show_only("proxied")
        await tell(events, fix("a", "proxied"))
        page.until_shown(fixes=1)
        page.look_at(*HERE, 11)
        page.until_contains(".leaflet-places-pane", "Turin")
        assert "heimdall.proxied" in page.export("CoT", tmp_path / "heimdall.cot.xml").read_text()
        assert driver.execute_script("return socket.io.engine.transport.name") == "websocket"
        assert [url for url in requested(driver) if not url.startswith((f"{origin}/map/", "data:", "blob:"))] == []
