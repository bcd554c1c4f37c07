"""Tests for the Python representations of a result: repr, HTML, table rows and `__geo_interface__`."""

import pandas as pd
import pytest
import shapely

from heimdall.output.rows import COLUMNS
from heimdall.wire.result import LocalizationResult
from tests.support.answers import EUROPE, MARKUP, timed
from tests.support.fake_worker import ELLIPSE, batch_result, result

DOUBTFUL = timed(EUROPE, flags=["inconsistent", "stale"])


def test_every_representation_shows_warnings_but_not_the_stale_flag():
    """Warnings appear in the text, notebook HTML, table row and GeoJSON feature of a result."""
    assert DOUBTFUL.doubts == ["the receivers disagree"]
    for view in (repr(DOUBTFUL), str(DOUBTFUL), DOUBTFUL._repr_html_(), DOUBTFUL.row(), DOUBTFUL.__geo_interface__):
        assert "the receivers disagree" in str(view)
        assert "stale" not in str(view)


def test_the_repr_is_a_few_lines():
    """The repr stays short, even for a batch of 100 results."""
    assert repr(DOUBTFUL).splitlines() == [
        "<LocalizationResult: 50.015500° N 9.010800° E, 9 km E of Rodgau, DE (JO40ma)",
        "  95 % ellipse ±40 m by ±15 m, long axis at 31°, 6.4 km²; 3 receivers",
        "  ! the receivers disagree>",
    ]
    assert repr(batch_result("b", 100)).startswith("<BatchResult: 99 of 100 located\n  [0] 45.044000° N")
    assert len(repr(batch_result("b", 100)).splitlines()) == 7


def test_result_rows_can_be_loaded_into_a_data_frame():
    """A result's rows can be loaded into a data frame, including the rows of failed batch items.

    Rows always give the 95 % ellipse, whatever confidence was requested.
    """
    half = ELLIPSE | {"confidence": 0.5, "semi_major_m": 1177.4}
    table = pd.DataFrame([result("a", ellipse=half, ellipses=[half]).row("=first"), *batch_result("b", 2).rows()])
    assert tuple(table.columns) == COLUMNS
    assert list(table.transmission) == ["=first", "b[0]", "b[1]"]
    assert table.semi_major_95_m[0] == pytest.approx(2447.7, abs=0.1)
    assert list(table.error.notna()) == list(table.latitude.isna()) == [False, False, True]


def test_height_column_is_empty_for_a_sky_wave_fix():
    """The reflection height of a sky wave is not reported as the transmitter's height."""
    assert timed(EUROPE, propagation="sky", height_m=2.6e5).row()["height_m"] is None
    assert timed(EUROPE, propagation="line_of_sight", height_m=1e4).row()["height_m"] == 1e4


def test_geo_interface_is_compatible_with_shapely():
    """Shapely can read `__geo_interface__`, which gives longitude before latitude.

    A failed batch item has no geometry.
    """
    assert shapely.geometry.shape(DOUBTFUL.__geo_interface__["geometry"]).coords[0] == EUROPE[0][::-1]
    assert [feature["geometry"] is None for feature in batch_result("b", 2).__geo_interface__["features"]] == [
        False,
        True,
    ]


def test_html_report_says_whether_known_sites_are_inside_the_ellipse(tmp_path):
    """The report says whether each known site lies inside the ellipse, whose semi-axes are 40 m and 15 m.

    A site 30 m from the fix is inside if it lies along the major axis, and outside if it lies along the minor axis.
    """
    (latitude, longitude), page = EUROPE[0], tmp_path / "fix.html"
    marks = {"along": (latitude + 2.31e-4, longitude + 2.16e-4), MARKUP: (latitude - 1.39e-4, longitude + 3.59e-4)}
    DOUBTFUL.write_map(str(page), marks=marks)
    html = page.read_text("utf-8")
    assert "along is 30 m from the fix, inside the 95 % ellipse" in html
    assert "&gt; is 30 m from the fix, outside the 95 % ellipse" in html
    assert MARKUP not in html


def test_result_subclass_can_extend_every_representation():
    """Overriding `caption` and `further_columns` adds to the repr, HTML, row and GeoJSON feature."""

    class Beacon(LocalizationResult):
        def caption(self):
            return "a beacon"

        def further_columns(self):
            return {"kind": "beacon"}

    beacon = Beacon.model_validate(DOUBTFUL.model_dump())
    assert all("a beacon" in view for view in (repr(beacon), beacon._repr_html_()))
    assert beacon.row()["kind"] == beacon.__geo_interface__["properties"]["kind"] == "beacon"


def test_geographic_fix_is_serialised_without_a_local_position():
    """An unset `local_position` is omitted, so a client that forwards a result does not add a field."""
    assert "local_position" not in DOUBTFUL.model_dump()
