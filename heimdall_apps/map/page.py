"""The live map's page. Needs NiceGUI (extra `map`).

The server sends changes and the page acknowledges them. Only one update per page is in flight, so a slow or hidden page
falls behind instead of filling memory. Everything visible is drawn in the browser, by `live_map.js` and the modules in
`static/`.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import orjson
from nicegui import app, events, ui
from nicegui.element import Element

from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.output.places import BASEMAP
from heimdall.output.rows import COLUMNS, LOCAL_COLUMNS, LOCAL_SECOND_COLUMNS
from heimdall_apps.map.feeds import Feeds
from heimdall_apps.map.panels import panel

_HERE: Final = Path(__file__).parent
_STATIC: Final = "/heimdall-map"
_MAP_EVERY_S: Final = 0.25
_ANSWER_WITHIN_S: Final = 10.0
_PANEL_EVERY_S: Final = 1.0
_WORLD_ZOOM: Final = 2
_OPTIONS: Final = {"preferCanvas": True, "zoomSnap": 0.5, "worldCopyJump": True}
"""Leaflet map options. Half zoom steps fit the data more closely, which matters on a phone."""
_STYLE: Final = (_HERE / "static" / "map.css").read_text(encoding="utf-8")


@dataclass(frozen=True, slots=True)
class Tiles:
    """A tile server for the background; without one, the map shows only coasts and borders.

    Attributes:
        url: a URL template with {z}, {x} and {y}, or an empty string for no tiles.
        attribution: the attribution that the server's owner requires.
    """

    url: str = ""
    attribution: str = ""


class LiveMap(Element, component="live_map.js"):
    """The map's layers, controls and side panel.

    Args:
        leaflet: the map to draw on.
        tiles: the background.
    """

    def __init__(self, leaflet: ui.leaflet, tiles: Tiles) -> None:
        super().__init__()
        self._props["mapId"] = leaflet.id
        self._props["files"] = _STATIC
        self._props["tiles"] = tiles.url
        self._props["attribution"] = tiles.attribution
        self._props["metresPerDegree"] = LocalFrame().metres(1.0, 1.0)
        self._props["columns"] = {"always": COLUMNS, "local": (*LOCAL_COLUMNS, *LOCAL_SECOND_COLUMNS)}


def serve_page(feeds: Feeds, tiles: Tiles) -> None:
    """Register the page at `/`."""
    for url, folder in ((f"{_STATIC}/basemap", BASEMAP), (_STATIC, _HERE / "static")):
        app.add_static_files(url, folder, max_cache_age=0)  # So that a new release takes effect.

    @ui.page("/", title="Heimdall: live map", language="en-US")
    def page() -> None:
        ui.add_css(_STYLE)
        ui.query(".nicegui-content").classes("p-0 gap-0")
        with ui.element("div").classes("map-page"):
            leaflet = ui.leaflet(center=(30.0, 10.0), zoom=_WORLD_ZOOM, options=_OPTIONS)
            leaflet.clear_layers()  # NiceGUI adds a public tile server by default.
            leaflet.classes("map-canvas").props('aria-label="Map"')
            drawing = LiveMap(leaflet, tiles)
            drawing.on("cot", lambda event: _give_cot(event, feeds))
        ui.timer(0.0, lambda: _keep_drawing(leaflet, drawing, feeds), once=True)


async def _keep_drawing(leaflet: ui.leaflet, drawing: LiveMap, feeds: Feeds) -> None:
    """Send updates until the page is closed."""
    await leaflet.initialized()
    while not drawing.is_deleted:
        with suppress(TimeoutError):  # A phone that slept or has a slow link has not loaded the scripts yet: ask again.
            await drawing.run_method("start", timeout=_ANSWER_WITHIN_S)
            break
    seen, panel_s = 0, 0.0

    async def draw() -> None:
        nonlocal seen, panel_s
        now_s = feeds.now_s()
        news = feeds.state.since(seen, now_s)
        panels = orjson.dumps(panel(feeds, now_s)).decode() if now_s - panel_s >= _PANEL_EVERY_S else None
        if news is None and panels is None:
            return
        try:
            answer = await drawing.run_method(
                "update", news.decode() if news else None, panels, timeout=_ANSWER_WITHIN_S
            )
        except TimeoutError:
            return  # The page may be asleep. It gets the same update again later, and ignores what it already has.
        seen = answer if isinstance(answer, int) else seen
        panel_s = now_s if panels is not None else panel_s

    with drawing.parent_slot.parent if drawing.parent_slot else drawing:
        ui.timer(_MAP_EVERY_S, draw)


def _give_cot(event: events.GenericEventArguments, feeds: Feeds) -> None:
    numbers: Sequence[int] = event.args if isinstance(event.args, list) else ()
    text = feeds.state.as_cot(frozenset(number for number in numbers if isinstance(number, int)))
    ui.download.content(text, "heimdall.cot.xml", "application/xml")
