"""Tests for parsing positions given in degrees and minutes, as Maidenhead locators, or in local metres."""

import math

import pytest
from geographiclib.geodesic import Geodesic

from heimdall import CaptureError, read_receivers
from heimdall.inputs.receivers.given import parse_receiver
from heimdall.inputs.receivers.listed import names_of
from heimdall.inputs.receivers.table import position_cells
from heimdall.inputs.text.quantities import parse_place
from heimdall.numerics.geo.degrees import parse_degrees
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.numerics.geo.maidenhead import cell_of, locator


@pytest.fixture
def read(tmp_path):
    """Return a function that parses text as a receiver table."""

    def saved_and_read(text):
        (tmp_path / "receivers.csv").write_text(text, encoding="utf-8")
        return read_receivers(tmp_path / "receivers.csv")

    return saved_and_read


@pytest.mark.parametrize(
    "text",
    [
        *("46.51 N", "N46,51°", "46.51° n", "46°30.6'N", "N 46° 30.6\u2032", "46 30.6", "46°30'36\"N", "46 30 36 N"),
        *("46:30:36", "46d30m36s", "46-30-36N", "46º30\u201936\u2019\u2019", "46 deg 30' 36\" N", "4630.6000N"),
    ],
)
def test_common_latitude_notations_are_parsed(text):
    """Each notation works in both hemispheres, with south given by a letter or a minus sign."""
    south = text.replace("N", "S").replace("n", "s") if "n" in text.lower() else f"-{text}"
    assert (parse_degrees(text, "latitude"), parse_degrees(south, "latitude")) == pytest.approx((46.51, -46.51))


@pytest.mark.parametrize(("text", "degrees"), [("-0°30'", -0.5), ("00007.5W", -0.125), ("007.5 E", 7.5)])
def test_longitudes_with_leading_zeros_are_parsed_correctly(text, degrees):
    """The sign of -0° is kept, and NMEA minutes are not mistaken for degrees."""
    assert parse_degrees(text, "longitude") == degrees


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("7.5 E", "may be swapped"),
        ("46°61'", "below 60"),
        ("46.5°30'", "last part"),
        ("N46S", "neither a"),
        ("7 O", "neither a"),
    ],
)
def test_invalid_latitude_is_rejected(text, message):
    """Malformed latitudes are rejected, as is the letter O, which means east in German but west in French."""
    with pytest.raises(ValueError, match=message):
        parse_degrees(text, "latitude")


def test_command_line_positions_accept_the_same_notations_as_tables():
    """Options accept degrees and minutes, or metres if a local coordinate frame is given."""
    assert parse_receiver("a=46°30'S, 8.5 W,100").geolocation.coordinates == (-8.5, -46.5, 100)
    assert parse_place("500000,0,2", "--at", LocalFrame(500_000, 0)).coordinates == (0, 0, 2)


@pytest.mark.parametrize(
    ("place", "text"),
    [((41.7148, -72.7272), "FN31pr"), ((-34.91, -56.21), "GF15vc"), ((90, 180), "AR09ax"), ((-90, -180), "AA00aa")],
)
def test_maidenhead_locators_of_known_positions_are_correct(place, text):
    """The locators of Newington, Montevideo and the corners of the grid are correct."""
    assert locator(*place) == text


@pytest.mark.parametrize("characters", [4, 6, 8, 10])
def test_position_lies_in_the_cell_of_its_maidenhead_locator(characters):
    """Decoding a position's locator, written in upper case, gives a cell that contains the position."""
    cell = cell_of(locator(-33.86123, 151.21456, characters).upper())
    assert abs(cell.latitude_deg + 33.86123) <= cell.size_deg / 2
    assert abs(cell.longitude_deg - 151.21456) <= cell.size_deg


def test_receiver_given_by_a_maidenhead_locator_gets_a_larger_time_sigma(read, caplog):
    """A receiver whose position is only a Maidenhead locator gets a larger timing sigma.

    The receiver may be anywhere in a cell of 4.6 by 6.5 km, which adds a sigma equivalent to 1.6 km of path. In the
    receiver table, coordinates take precedence over a locator, and a name over a callsign.
    """
    text = "Callsign,name,locator,lat,lon,time_sigma_ns\nA1AA,,JN35ub,,,\nB1BB,hill,JN35ub,,,4000\nC1CC,,JN35ub,45,7,\n"
    first, second, third = (rx.with_time_sigma(100) for rx in read(text))
    assert first.geolocation.coordinates == pytest.approx((7.7083, 45.0625), abs=1e-4)
    assert [rx.time_sigma_ns for rx in (first, second)] == pytest.approx([5460, math.hypot(5460, 4000)], rel=0.01)
    assert (third.geolocation.coordinates, third.time_sigma_ns) == ((7, 45), 100)
    assert (first.id, names_of(second)) == ("A1AA", ("hill", "B1BB"))
    assert "the position of A1AA, hill is only a Maidenhead locator" in caplog.text
    with pytest.raises(CaptureError, match="line 2: locator: 'JN35zz' is not a Maidenhead locator"):
        read("callsign,locator\nA1AA,JN35zz\n")


def test_local_coordinates_preserve_distances_and_round_trip(read):
    """Positions in local metres keep their distances, and are written back unchanged to a calibration table."""
    first, second = read("name,X (m),Y (m),Z (m)\na,412000,5654000,1.5\nb,412300,5654400,\n")
    (x1, y1, _), (x2, y2) = first.geolocation.coordinates, second.geolocation.coordinates
    assert Geodesic.WGS84.Inverse(y1, x1, y2, x2)["s12"] == pytest.approx(500, abs=1e-3)
    assert position_cells(first) == {"x_m": 412_000, "y_m": 5_654_000, "z_m": 1.5}


def test_units_row_of_a_receiver_table_is_validated(read):
    """A units row that specifies feet or degrees west is rejected instead of being misread."""
    text = "name,lat,lon,alt\n-,deg,°E,m\na,45,7,250\n"
    assert [rx.geolocation.coordinates for rx in read(text)] == [(7, 45, 250)]
    for wrong in (text.replace(",m\n", ",feet\n"), text.replace("°E", "°W")):
        with pytest.raises(CaptureError, match=r"line 2: \w+ is stated in (ft|°W)"):
            read(wrong)
