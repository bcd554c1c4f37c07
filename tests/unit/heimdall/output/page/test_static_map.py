"""Tests for the HTML report written by `--map`. Browser tests are in tests/acceptance/test_map.py."""

import re
import subprocess
import sys
from html.parser import HTMLParser
from pathlib import Path

import numpy as np
import pytest

from heimdall import Track
from heimdall.output.entries import Found
from heimdall.output.page import document
from heimdall.output.page.svg_map import SvgMap
from heimdall.output.page.write import write_map
from heimdall.wire.problems import ErrorCode
from tests.support.answers import EUROPE, FIJI, MARKUP, second_position, timed
from tests.support.fake_worker import batch_result, problem, result


class Page(HTMLParser):
    """A parser that writes an HTML report and collects its elements and text."""

    def __init__(self, folder: Path, *answers, **options) -> None:
        super().__init__()
        self.elements, self.text = [], ""
        write_map(folder / "map.html", answers, **options)
        self.feed((folder / "map.html").read_text("utf-8"))

    def handle_starttag(self, tag, attrs) -> None:
        """Record an element's tag and attributes."""
        self.elements.append({"tag": tag, **dict(attrs)})

    def handle_data(self, data) -> None:
        """Append a text node, followed by `|` as a separator."""
        self.text += data + "|"

    def of(self, kind: str) -> list[dict[str, str]]:
        """Return the elements with the CSS class `kind`, ignoring any colour class."""
        return [element for element in self.elements if re.sub(r" c\d$", "", element.get("class", "")) == kind]

    def points(self, kind: str, attribute: str = "transform") -> list[np.ndarray]:
        """Return the coordinates in `attribute` of each element with the CSS class `kind`, as complex numbers."""
        return [np.array(re.findall(r"-?[\d.]+", element[attribute]), float).view(complex) for element in self.of(kind)]

    def metres_per_pixel(self) -> float:
        """Return the scale of the last map, read from its scale bar."""
        length, unit = re.findall(r"\|(\d+) (k?m)\|", self.text)[-1]
        return (
            int(length) * (1000 if unit == "km" else 1) / float(re.search(r"h([\d.]+)", self.of("scale")[-1]["d"])[1])
        )


def distance(point: complex, hyperbola: np.ndarray) -> float:
    """Return the distance in pixels from a point to a curve given as alternating segment starts and offsets."""
    return float(np.abs(hyperbola[::2] + np.linspace(0, 1, 200)[:, None] * hyperbola[1::2] - point).min())


@pytest.mark.parametrize("network", [EUROPE, FIJI])
@pytest.mark.parametrize(("propagation", "height_m"), [("ground", None), ("line_of_sight", 1e4), ("sky", 2.6e5)])
def test_hyperbolas_intersect_at_the_position_implied_by_the_delays(
    tmp_path: Path, network, propagation, height_m
) -> None:
    """The hyperbolas meet at the true position even if the fix is elsewhere, including across the antimeridian."""
    truth = network[0]
    answer = timed(network, fix=(truth[0] + 0.1, truth[1] - 0.1), propagation=propagation, height_m=height_m)
    page = Page(tmp_path, ("a", answer), truths=[truth])
    curves, crosses = page.points("hyperbola", "d"), page.points("truth")
    assert len(curves) == 6
    assert max(distance(crosses[index // 3][0], curve) for index, curve in enumerate(curves)) < 2
    assert max(distance(page.points("fix")[1][0], curve) for curve in curves[3:]) > 50
    assert len(page.of("receiver")) == 3
    assert np.ptp([at[0].real for at in page.points("receiver")]) > 100


def test_close_up_map_shows_a_small_ellipse_at_the_right_size_and_azimuth(tmp_path: Path) -> None:
    """An ellipse that is under a pixel wide on the overview map is drawn to scale in the close-up."""
    page = Page(tmp_path, ("a", timed(EUROPE)))
    far, near = page.points("ellipse", "d")
    assert np.ptp(far.real) < 1
    from_centre = near - page.points("fix")[1][0]
    assert np.abs(from_centre).max() * page.metres_per_pixel() == pytest.approx(40, rel=0.01)
    assert np.abs(from_centre).min() * page.metres_per_pixel() == pytest.approx(15, rel=0.01)
    assert np.angle(from_centre[0] * 1j, deg=True) == pytest.approx(31, abs=0.2)
    assert "|Frankfurt am Main|" in page.text or "|Köln|" in page.text


def test_report_shows_receivers_warnings_and_the_second_position(tmp_path: Path) -> None:
    """The HTML report shows a fix's receivers, its warnings and its second candidate position.

    An unknown flag is shown by name, and the `stale` flag is replaced by the age of the capture.
    """
    warning = {"code": "later", "detail": "two places fit"}
    answer = timed(EUROPE, flags=["stale", "novel"], warnings=[warning], second_position=second_position(49.0, 5.0))
    deaf = answer.arrivals[0].model_copy(update={"id": "deaf", "heard": False, "coherence": None, "delay_ns": None})
    page = Page(tmp_path, ("a", answer.model_copy(update={"arrivals": [*answer.arrivals, deaf]})))
    assert "|novel|two places fit|" in page.text
    assert "stale" not in page.text
    assert "877 ms before it was located" in page.text
    assert f"|rx0|yes|0.90|{answer.arrivals[0].delay_ns:+,.0f}|+0.25|+0.0|" in page.text
    assert "|deaf|no|\u2013|\u2013|" in page.text
    assert (len(page.of("fix second")), len(page.of("receiver deaf")), len(page.of("hyperbola"))) == (1, 1, 6)


def test_report_has_a_section_for_each_result_and_error(tmp_path: Path) -> None:
    """Each fix on the overview map links to its own section of the report."""
    silent = problem("j", ErrorCode.RECEIVER_MISMATCH).model_copy(update={"reason": "no_common_signal"})
    page = Page(tmp_path, ("a", result("a")), ("b", batch_result("b", 3)), ("c", silent))
    assert "3 of 5 located" in page.text
    assert "b[2]|No position: The IQ contains NaN" in page.text
    assert "no_common_signal" in page.text
    assert silent.remedy in page.text
    assert [element["href"] for element in page.elements if element["tag"] == "a" and "rel" not in element] == [
        f"#answer-{n}" for n in range(3)
    ]
    assert [element["id"] for element in page.elements if "id" in element] == [f"answer-{n}" for n in range(5)]
    assert "No position" in Page(tmp_path, ("c", silent)).text
    assert "0 of 0 located" in Page(tmp_path).text


@pytest.mark.parametrize("latitude", [90.0, -89.999, 0.0])
@pytest.mark.parametrize("axis_m", [0.0, 3e7])
def test_extreme_fixes_are_drawn(tmp_path: Path, latitude: float, axis_m: float) -> None:
    """A fix is drawn even at a pole, without receivers, or with an ellipse of zero or planetary size."""
    ellipse = {"semi_major_m": axis_m, "semi_minor_m": axis_m, "azimuth_deg": 0, "confidence": 0.95, "area_m2": 0}
    answer = result("a", position={"latitude": latitude, "longitude": 180.0}, ellipses=[ellipse], receivers_used=[])
    page = Page(tmp_path, ("a", answer))
    assert len(page.of("fix")) == 2
    assert not any(re.search("nan|inf", element.get("d", "")) for element in page.elements)


def test_user_supplied_text_is_html_escaped(tmp_path: Path) -> None:
    """Markup in names, ids, warnings and errors is escaped, and non-UTF-8 file names are accepted."""
    answer = timed(EUROPE, ids=MARKUP, session_id=MARKUP, flags=[MARKUP], warnings=[{"code": "x", "detail": MARKUP}])
    failed = problem(MARKUP, ErrorCode.INTERNAL).model_copy(
        update={"title": MARKUP, "detail": MARKUP, "reason": MARKUP}
    )
    for answers in ([(MARKUP, answer)], [(MARKUP, answer), ("Gr\udcfcn", failed)]):
        page = Page(tmp_path, *answers)
        assert MARKUP in page.text
        assert not [element for element in page.elements if element["tag"] == "img" or "onerror" in element]


@pytest.mark.slow
def test_html_report_needs_no_optional_dependencies() -> None:
    """The report module imports no optional packages, so it works with the base installation."""
    extras = "{'nicegui', 'pyproj', 'shapely', 'onnxruntime', 'antimeridian'}"
    check = f"import sys, heimdall.output.page.write; assert not {extras} & set(sys.modules)"
    subprocess.run([sys.executable, "-c", check], check=True)


@pytest.mark.parametrize(
    ("at", "beneath", "words"),
    [((44.1, 8.8), "sea", "at sea, 35 km SE of Savona, IT"), ((45.07, 7.685), "land", "in Turin, IT")],
)
def test_close_up_map_is_labelled_with_the_nearest_town(tmp_path: Path, at, beneath: str, words: str) -> None:
    """The close-up is too small to show coasts or towns, so it gets a caption and a land or sea background."""
    page = Page(tmp_path, ("a", timed((at, *EUROPE[1:]))))
    assert [element["class"] for element in page.elements if element["tag"] == "svg"][1] == f"map on-{beneath}"
    assert f"|{words}|" in page.text
    assert any(f"mlat={at[0]:.6f}&mlon={at[1]:.6f}" in element.get("href", "") for element in page.elements)


def test_only_a_few_of_many_hyperbolas_are_labelled() -> None:
    """Thirteen labels would bury the fix. Each curve keeps its name as a tooltip."""
    drawing = SvgMap([(45.0, 7.0), (45.5, 7.5)], 0.0)
    for index in range(13):
        at = 45.0 + index / 26
        drawing.contour(
            lambda latitudes, _, at=at: latitudes - at, "hyperbola", f"pair {index}", cells=8, focus=(45, 7)
        )
    svg = drawing.svg("")
    assert (svg.count('class="hyperbola name"'), svg.count("<title>pair ")) == (3, 13)


def test_each_hyperbola_is_labelled_in_both_maps(tmp_path: Path) -> None:
    """Hyperbolas have visible labels, because phones do not show tooltips."""
    assert len(Page(tmp_path, ("a", timed(EUROPE))).of("hyperbola c1 name")) == 2


def test_many_fixes_are_drawn_as_dots_and_keep_the_report_small(tmp_path: Path) -> None:
    """With 2,000 fixes the report draws dots instead of overlapping outlines, and stays under 1 MB."""
    fixes = [result("a", position={"latitude": 45 + n / 1e4, "longitude": 7.5}) for n in range(2000)]
    page = Page(tmp_path, *((str(n), fix) for n, fix in enumerate(fixes)))
    assert "|2,000 fixes at 145.5 MHz, |2026-01-09 15:00:02 UTC|" in page.text
    assert page.of("dots")[0]["d"].count("M") > 200
    assert (tmp_path / "map.html").stat().st_size < 1e6


@pytest.mark.parametrize(
    ("changes", "title"),
    [
        ([{}], "Fix at 145.5 MHz, 2026-01-09 15:00:02 UTC"),
        ([{"center_frequency_hz": None, "capture_time": None}], "Fix by 3 receivers"),
        (
            [{}, {"capture_time": "2026-01-09T16:30:00+01:00"}],
            "2 fixes at 145.5 MHz, 2026-01-09 15:00:02 to 15:30:00 UTC",
        ),
        (
            [{}, {"capture_time": "2026-01-08T00:00:00Z", "center_frequency_hz": 77.5e3}],
            "2 fixes from 77.5 kHz to 145.5 MHz, 2026-01-08 00:00:00 to 2026-01-09 15:00:02 UTC",
        ),
    ],
)
def test_the_title_gives_frequency_and_time(tmp_path: Path, changes, title: str) -> None:
    """The title uses frequency and time rather than the transmission's name, which may be just a number."""
    assert f"|Heimdall: {title}|" in Page(tmp_path, *(("1", timed(EUROPE, **change)) for change in changes)).text


@pytest.mark.parametrize(("count", "crowded"), [(3, False), (10, True)])
def test_crowded_map_has_unfilled_ellipses_and_a_collapsed_legend(count: int, *, crowded: bool) -> None:
    """Many ellipses are drawn without fill, because overlapping fills would obscure the map."""
    page, fix = document.Page(), timed(EUROPE)
    page.add([Found(f"s{n}", fix, f"s{n}", track=Track().update(fix)) for n in range(count)])
    assert ('"ellipse bare c2"' in page.fragment(), f"{count} tracks</summary>" in page.fragment()) == (crowded,) * 2
