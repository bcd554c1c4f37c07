"""Tests for parsing user input: quantities, durations and receiver positions."""

from pathlib import Path

import orjson
import pytest

from heimdall.errors import CaptureError
from heimdall.inputs.receivers.given import parse_receiver
from heimdall.inputs.receivers.table import read_receivers
from heimdall.inputs.text.quantities import parse_duration_ns, parse_quantity, parse_rate
from tests.support.systems import not_found


@pytest.mark.parametrize(
    ("text", "value"),
    [("2.4M", 2.4e6), ("433.92M", 433.92e6), ("50k", 50e3), ("1e6", 1e6), ("1.2GHz", 1.2e9), ("12001.08", 12001.08)],
)
def test_si_prefixes_and_exponents_are_parsed(text: str, value: float) -> None:
    """A quantity may have an SI prefix, an exponent or the unit Hz."""
    assert parse_quantity(text, "--rate") == value


@pytest.mark.parametrize("text", ["", "fast", "2,4M", "2.4MM", "nan", "1e", "0x10"])
def test_invalid_number_is_rejected_with_an_example(text: str) -> None:
    """The error mentions the option and shows an example of a valid value."""
    with pytest.raises(CaptureError, match=r"--rate: .*2\.4M"):
        parse_quantity(text, "--rate")


@pytest.mark.parametrize("text", ["0", "-1k"])
def test_sample_rate_must_be_positive(text: str) -> None:
    """A rate of zero or less is a usage error."""
    with pytest.raises(CaptureError, match="--resample: a sample rate must be above zero"):
        parse_rate(text, "--resample")


def test_receiver_argument_is_parsed_latitude_first() -> None:
    """ID=LAT,LON,ALT becomes a GeoJSON position, longitude first."""
    assert parse_receiver("Torino=45.044,7.672,250").geolocation.coordinates == (7.672, 45.044, 250.0)
    assert parse_receiver("Torino=45.044,7.672").geolocation.coordinates == (7.672, 45.044)


@pytest.mark.parametrize("text", ["Torino", "=45,7", "Torino=45", "Torino=45,7,1,2", "Torino=north,7"])
def test_malformed_receiver_error_shows_the_expected_format(text: str) -> None:
    """Every malformed receiver argument gives an error that shows the format `ID=LAT,LON`."""
    with pytest.raises(CaptureError, match="ID=LAT,LON"):
        parse_receiver(text)


def test_out_of_range_latitude_error_names_the_receiver() -> None:
    """Swapped or mistyped coordinates are rejected if the latitude is out of range."""
    with pytest.raises(CaptureError, match="receiver 'Torino' at latitude 107"):
        parse_receiver("Torino=107.672,45.044")


def features(path: Path, *entries: object) -> Path:
    """Write a FeatureCollection."""
    path.write_bytes(orjson.dumps({"type": "FeatureCollection", "features": entries}))
    return path


def feature(coordinates: list[float], **members: object) -> dict[str, object]:
    """Return a GeoJSON Feature with a Point geometry."""
    return {"type": "Feature", "geometry": {"type": "Point", "coordinates": coordinates}, "properties": {}, **members}


def test_receivers_are_read_from_geojson(tmp_path: Path) -> None:
    """A receiver's id comes from the feature's `id`, or else from its `id` or `name` property."""
    path = features(
        tmp_path / "rx.geojson",
        feature([7.6, 45.0], id="a"),
        feature([7.7, 45.1, 300], properties={"name": "b", "time_error_ns": 20}),
        feature([7.8, 45.2], properties={"id": 3, "name": "c"}),
    )
    receivers = read_receivers(path)
    assert [receiver.id for receiver in receivers] == ["a", "b", "3"]
    assert receivers[1].time_error_ns == 20
    assert receivers[1].geolocation.altitude_m == 300


@pytest.mark.parametrize(
    ("entries", "message"),
    [
        ([], "at least one Point"),
        ([feature([7.6, 45.0])], r"features\[0\]: the feature has no name: give it an `id`"),
        ([feature([7.6, 145.0], id="a")], r"features\[0\].*longitude comes first"),
        (["a"], r"features\[0\]: it must be a GeoJSON Feature"),
        ([feature([7.6, 45.0], id="a", properties=["x"])], r"features\[0\].*its properties an object"),
        ([{"type": "Feature", "id": "a"}], r"features\[0\]: geometry: it must be a GeoJSON Point"),
    ],
)
def test_invalid_geojson_error_identifies_the_feature(tmp_path: Path, entries: list[object], message: str) -> None:
    """The message says which file, which feature, and what is wrong."""
    with pytest.raises(CaptureError, match=message):
        read_receivers(features(tmp_path / "rx.geojson", *entries))


def test_geojson_variants_written_by_gis_tools_are_accepted(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A null id, a fourth coordinate and a single-point MultiPoint are accepted, as tools like QGIS write them."""
    multi = {"type": "MultiPoint", "coordinates": [[7.9, 45.3]]}
    path = features(
        tmp_path / "rx.geojson",
        feature([7.6, 45.0, 0.0, 0.0], id=None, properties={"name": "a"}),
        {"type": "Feature", "geometry": multi, "properties": {"name": "b"}},
    )
    with caplog.at_level("INFO"):
        assert [(rx.id, rx.geolocation.coordinates) for rx in read_receivers(path)] == [
            ("a", (7.6, 45.0, 0.0)),
            ("b", (7.9, 45.3)),
        ]
    assert (
        "features[0]: geometry: only longitude, latitude and altitude are used; further coordinates are ignored"
        in caplog.text
    )


def test_properties_in_geojson_are_read_like_the_columns_of_a_table(tmp_path: Path) -> None:
    """An altitude and a clock error are used, and half a calibration is refused."""
    stated = {"time_error_ns": 900, "Altitude": 300, "clock_drift_ppm": None, "colour": "red"}
    path = features(tmp_path / "rx.geojson", *(feature([7.6, 45.0], id=n, properties=stated) for n in "ab"))
    first, _ = read_receivers(path)
    assert (first.time_error_ns, first.geolocation.altitude_m) == (900, 300)
    with pytest.raises(CaptureError, match="no clock_drift_ppm"):
        read_receivers(features(path, feature([7.6, 45.0], id="a", properties={"clock_offset_ns": 900})))


@pytest.mark.parametrize("name", ["ele", "Elevation (m)", "altitude_msl", "masl"])
def test_geometrys_altitude_wins_over_the_grounds(tmp_path: Path, name: str) -> None:
    """A mast or the geoid explains the difference. Without an altitude in the geometry, the property is used."""
    entries = (feature([7.6, 45.0, z], id=f"at {z}", properties={name: 250}) for z in (298, 0))
    path = features(tmp_path / "rx.geojson", *entries)
    assert [receiver.geolocation.altitude_m for receiver in read_receivers(path)] == [298, 250]
    with pytest.raises(CaptureError, match="its geometry has the altitude 298 m, but its properties 250 m"):
        read_receivers(features(path, feature([7.6, 45.0, 298], id="a", properties={"altitude": 250})))


def test_unknown_delay_is_reported_beside_an_altitude(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """A property whose name merely begins like `ele` is not set aside as an elevation."""
    entry = feature([7.6, 45.0, 298], id="a", properties={"electrical_delay_ns": 120})
    read_receivers(features(tmp_path / "rx.geojson", entry))
    assert "the property electrical_delay_ns is ignored" in caplog.text


def test_missing_and_malformed_geojson_files_give_different_errors(tmp_path: Path) -> None:
    """The error distinguishes a missing file from a file that is not valid JSON."""
    with pytest.raises(CaptureError, match=not_found()):
        read_receivers(tmp_path / "none.geojson")
    (tmp_path / "bad.geojson").write_text("{")
    with pytest.raises(CaptureError, match="not valid JSON"):
        read_receivers(tmp_path / "bad.geojson")


@pytest.mark.parametrize(("text", "ns"), [("100ns", 100), ("0.5us", 500), ("2 µs", 2000), ("1ms", 1e6), ("1s", 1e9)])
def test_duration_units_are_converted_to_nanoseconds(text: str, ns: float) -> None:
    """Durations can be given in ns, us, µs, ms or s."""
    assert parse_duration_ns(text, "--time-sigma") == pytest.approx(ns)


@pytest.mark.parametrize("text", ["100", "ns", "-1ns", "1e3ns", "1 m"])
def test_malformed_or_unitless_durations_are_rejected(text: str) -> None:
    """The error shows an example of a valid duration. A missing unit is never guessed."""
    with pytest.raises(CaptureError, match="100ns"):
        parse_duration_ns(text, "--time-sigma")
