"""Tests that the HTML report draws the `--within` circle and the `--mark` sites."""

import re
from pathlib import Path

import numpy as np
import pytest

from tests.support import rooftops


@pytest.fixture(autouse=True)
def _in_a_folder_with_the_table(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("rx.csv").write_text(rooftops.TABLE)


def first_map(*options, fixes):
    """Write an HTML report and return the SVG of its overview map."""
    rooftops.locate("--map=page.html", *options, *(file for second in range(fixes) for file in rooftops.record(second)))
    return re.search(r'<svg class="map.*?</svg>', Path("page.html").read_text())[0]


def pixel_of(title, drawing):
    """Return the pixel position of the symbol with the given title, as a complex number."""
    return complex(*map(float, re.search(rf'translate\((\S+) (\S+)\)"[^>]*><title>{title}<', drawing).groups()))


@pytest.mark.parametrize("fixes", [1, 2])
def test_search_area_circle_is_drawn_in_full_with_the_right_centre_and_radius(fixes):
    """The circle fits on the map and agrees with marks placed at its centre and on its edge."""
    drawing = first_map("--within=4000,3000,9000", "--mark=centre=4000,3000", "--mark=edge=13000,3000", fixes=fixes)
    (path,) = re.findall(r'class="within" d="([^"]*)"', drawing)
    points = np.array(re.findall(r"-?[\d.]+", path), float).reshape(-1, 2)
    centre = pixel_of("centre", drawing)
    assert abs(points @ [1, 1j] - centre) == pytest.approx(abs(pixel_of("edge", drawing) - centre), rel=0.01)
    assert ((points > 0) & (points < (480, 400))).all()


def test_known_site_markers_are_drawn_on_top_of_tracks():
    """Marks are drawn last, because an accurate track would otherwise hide the known site."""
    drawing = first_map("--tracks", "--mark=site=4500,2500", fixes=2)
    assert drawing.index('class="truth"') > drawing.rindex('class="track')
    assert 'class="within"' not in drawing
