import json
import math
from itertools import pairwise

import numpy as np
import orjson
import pytest
import shapely
from hypothesis import given, settings
from hypothesis import strategies as st

from heimdall.numerics.geo.ellipse import ErrorEllipse, chi_square_scale, error_ellipses, principal_axes
from heimdall.numerics.geo.geojson import FixIdentity, feature_collections
from heimdall.numerics.geo.ring import RING_POINTS
from heimdall.numerics.geo.wgs84 import enu_to_wgs84
from tests.support.rfc7946 import assert_rfc7946

DRAWS = 20_000
IDENTITY = FixIdentity("job-7", 0, "session-1", "2024-05-01T12:00:00.123456789Z", "12")


def collection(latitude, longitude, ellipses, identity=IDENTITY):
    """Return the GeoJSON FeatureCollection for one fix."""
    return plain(feature_collections([identity], [latitude], [longitude], [ellipses]))[0]


def plain(collections):
    """Convert feature collections to plain Python objects by a round trip through JSON."""
    return [orjson.loads(orjson.dumps(collection, option=orjson.OPT_SERIALIZE_NUMPY)) for collection in collections]


def polygon_coverage(confidence):
    """Return the probability that a Gaussian error lies within the polygon inscribed in the confidence ellipse.

    In units of sigma, the ellipse is a circle of radius k, and the polygon is regular with n vertices. At an angle φ
    from the middle of an edge, the edge lies at radius r = k·cos(π/n)/cos φ. An error in that direction is inside with
    probability 1 - exp(-r²/2). By symmetry, it is enough to average this probability over half an edge.
    """
    half_edge = math.pi / RING_POINTS
    phi = (np.arange(1000) + 0.5) / 1000 * half_edge
    radius = float(chi_square_scale(confidence)) * math.cos(half_edge) / np.cos(phi)
    return float(1 - np.exp(-(radius**2) / 2).mean())


SITES = {
    "equator": (0.0, 0.0, 3000, 800, 30),
    "60 north": (60.0, 10.0, 5000, 400, 110),
    "60 north, metres": (60.0, 10.0, 2, 0.5, 110),
    "on the antimeridian": (10.0, 180.0, 2000, 900, 45),
    "east of the antimeridian": (-17.0, -179.999, 2000, 900, 80),
    "centimetres on the antimeridian": (45.0, -180.0, 0.01, 0.004, 45),
    "holding the north pole": (89.9, 30.0, 20_000, 15_000, 70),
    "holding the south pole": (-89.95, -120.0, 20_000, 15_000, 10),
    "on the pole": (90.0, 0.0, 1000, 700, 10),
    "near the pole": (89.9, 30.0, 1500, 600, 70),
    "near the pole on the antimeridian": (89.95, 178.0, 900, 500, 120),
}


@pytest.mark.parametrize("site", SITES)
def test_ellipse_polygon_has_its_nominal_coverage(site):
    """The fraction of random positions that fall inside the GeoJSON polygon matches its confidence level."""
    latitude, longitude, major, minor, azimuth = SITES[site]
    turn = math.radians(azimuth)
    axis = np.array([[math.sin(turn), -math.cos(turn)], [math.cos(turn), math.sin(turn)]])
    covariance = axis @ np.diag([major**2, minor**2]) @ axis.T
    rng = np.random.default_rng(len(site))
    east, north = np.linalg.cholesky(covariance) @ rng.standard_normal((2, DRAWS))
    drawn_latitude, drawn_longitude = enu_to_wgs84(latitude, longitude, east, north)
    ellipses = error_ellipses(principal_axes(covariance.tolist()), [0.3935, 0.68, 0.95])
    features = collection(latitude, longitude, ellipses)["features"]
    for feature in features[:-1]:
        inside = shapely.contains_xy(shapely.geometry.shape(feature["geometry"]), drawn_longitude, drawn_latitude)
        expected = polygon_coverage(feature["properties"]["confidence"])
        assert inside.mean() == pytest.approx(expected, abs=5 * math.sqrt(expected * (1 - expected) / DRAWS)), feature[
            "id"
        ]


def test_polygon_coverage_is_just_below_the_confidence():
    """Approximating the ellipse by an inscribed polygon reduces its coverage by less than 0.001."""
    area_ratio = RING_POINTS / (2 * math.pi) * math.sin(2 * math.pi / RING_POINTS)
    assert 0.9983 < area_ratio < 0.9985
    assert 0.9490 < polygon_coverage(0.95) < 0.95


@settings(max_examples=150, deadline=None)
@given(
    latitude=st.one_of(st.floats(-90, 90), st.sampled_from([90.0, -90.0, 89.99, -89.999999])),
    longitude=st.one_of(st.floats(-180, 180), st.sampled_from([180.0, -180.0, 179.9999999, -179.999])),
    major_exponent=st.floats(-5, 5.5),
    ratio_exponent=st.floats(-8, 0),
    azimuth=st.floats(0, 180, exclude_max=True),
)
def test_any_fix_gives_valid_geojson(latitude, longitude, major_exponent, ratio_exponent, azimuth):
    """The output conforms to RFC 7946 anywhere on Earth, for ellipses of any shape from 10 µm to 300 km."""
    major, minor = 10**major_exponent, 10 ** (major_exponent + ratio_exponent)
    ellipses = [ErrorEllipse(major * k, minor * k, azimuth, k / 4) for k in (1.5, 2.4)]
    drawn = collection(latitude, longitude, ellipses)
    assert_rfc7946(drawn)
    assert json.loads(json.dumps(drawn, allow_nan=False)) == drawn


@pytest.mark.parametrize(
    ("latitude", "longitude", "major", "minor", "azimuth"),
    [
        (0.0, 179.99918880974207, 2.4 * 10**1.5754827061981356, 0.00022, 90.0),
        (-56.00363365108166, 179.99612517925124, 1.5 * 10**2.207253907520223, 0.00013, 90.0),
        (89.99999999912272, 0.6046095875098274, 2.4 * 10**-4.389041319911559, 2.4 * 10**-4.389041319911559, 0.0),
    ],
)
def test_cut_beside_a_vertex_repeats_no_position(latitude, longitude, major, minor, azimuth):
    """Where ±180° passes within a rounding step of a vertex, the cut and the vertex become one position."""
    drawn = collection(latitude, longitude, [ErrorEllipse(major, minor, azimuth, 0.95)])
    assert_rfc7946(drawn)
    for polygon in shapely.get_parts(shapely.geometry.shape(drawn["features"][0]["geometry"])):
        assert all(before != after for before, after in pairwise(polygon.exterior.coords))


@pytest.mark.parametrize("side", [1, -1])
def test_box_leaves_out_a_tip_that_is_too_narrow_to_draw(side):
    """An ellipse's tip reaches 2 m beyond ±180°, where rounding leaves it no area. Its box then ends at ±180° too."""
    ellipse = ErrorEllipse(27_412.7, 30.0, 90.0, 0.95)
    drawn = collection(0.0, side * 179.75376774874962, [ellipse])
    assert_rfc7946(drawn)
    west, _, east, _ = drawn["bbox"]
    assert drawn["features"][0]["geometry"]["type"] == "Polygon"
    assert (east if side > 0 else west) == side * 180


def test_features_are_ordered_from_the_largest_ellipse_to_the_fix():
    """The ellipses are listed by decreasing confidence, followed by the fix.

    Feature ids are built from the job, the batch item and the confidence level.
    """
    ellipses = [ErrorEllipse(k * 20.0, k * 10.0, 40.0, p) for k, p in ((2, 0.68), (4, 0.995), (3, 0.95), (1, 0.29))]
    features = collection(45.0, 7.0, ellipses, FixIdentity("job", 3, None, None, "1"))["features"]
    assert [feature["id"] for feature in features] == [
        "job/3/ellipse-99.5",
        "job/3/ellipse-95",
        "job/3/ellipse-68",
        "job/3/ellipse-29",
        "job/3/fix",
    ]
    assert [feature["geometry"]["type"] for feature in features] == ["Polygon"] * 4 + ["Point"]


def test_feature_properties_describe_the_job_and_the_ellipse():
    """Every feature carries the job's metadata, and an ellipse also carries its confidence and axes."""
    ellipse, fix = collection(45.0, 7.0, [ErrorEllipse(200.0, 100.0, 40.0, 0.95)])["features"]
    identity = {
        "job_id": "job-7",
        "session_id": "session-1",
        "capture_time": "2024-05-01T12:00:00.123456789Z",
        "model_version": "12",
    }
    axes = {"confidence": 0.95, "semi_major_m": 200.0, "semi_minor_m": 100.0, "azimuth_deg": 40.0}
    assert ellipse["properties"].items() >= {"kind": "ellipse", **identity, **axes}.items()
    assert fix["properties"].items() >= {"kind": "fix", **identity}.items()
    assert {"stroke", "fill", "fill-opacity"} <= ellipse["properties"].keys()
    assert "marker-color" in fix["properties"]


def test_ellipse_is_a_closed_ring_of_64_points():
    """An ordinary ellipse is a ring of 64 distinct positions, closed by repeating the first."""
    ellipse, _ = collection(45.0, 7.0, [ErrorEllipse(200.0, 100.0, 40.0, 0.95)])["features"]
    [ring] = ellipse["geometry"]["coordinates"]
    assert len(ring) == 65
    assert len({tuple(position) for position in ring}) == 64
    assert all(type(degrees) is float for position in ring for degrees in position)


def test_fix_coordinates_are_written_longitude_first():
    """The point of the fix is (longitude, latitude) with six decimals, its longitude normalised."""
    drawn = collection(45.123456789, 367.123456789, [ErrorEllipse(200.0, 100.0, 40.0, 0.95)])
    assert drawn["features"][-1]["geometry"]["coordinates"] == [7.123457, 45.123457]


def test_fix_lies_within_its_tiny_ellipse():
    """The fix is written with as many decimals as its smallest ellipse, so rounding cannot move it outside."""
    drawn = collection(45.123456789, 7.987654321, [ErrorEllipse(0.02, 0.01, 40.0, 0.95)])
    ellipse, fix = (shapely.geometry.shape(feature["geometry"]) for feature in drawn["features"])
    assert ellipse.contains(fix)


def test_duplicate_confidence_levels_give_one_ellipse():
    """A confidence level that is requested twice gives one feature, so that feature ids stay unique."""
    drawn = collection(45.0, 7.0, [ErrorEllipse(200.0, 100.0, 40.0, 0.95)] * 2)
    assert_rfc7946(drawn)
    assert len(drawn["features"]) == 2


def test_batched_output_equals_the_output_for_each_fix_alone():
    """Batching changes nothing, even if fixes have different numbers of ellipses or cross the antimeridian."""
    places = [(45.0, 7.0), (10.0, 180.0), (90.0, 0.0), (-30.0, -70.0)]
    identities = [FixIdentity(f"job-{n}", n, None, None, "1") for n in range(4)]
    ellipses = [[ErrorEllipse(300.0 * k, 3.0 * k, 40.0, k / 10) for k in range(1, n + 2)] for n in range(4)]
    latitude, longitude = np.array(places).T
    together = plain(feature_collections(identities, latitude, longitude, ellipses))
    assert [len(drawn["features"]) for drawn in together] == [2, 3, 4, 5]
    for n, (place, drawn) in enumerate(zip(places, together, strict=True)):
        assert drawn == collection(*place, ellipses[n], identities[n])
        assert_rfc7946(drawn)


def test_ellipse_on_the_antimeridian_has_a_bbox_that_crosses_it():
    """An ellipse on the antimeridian is a MultiPolygon whose bounding box has west greater than east."""
    drawn = collection(10.0, 180.0, [ErrorEllipse(2000.0, 1000.0, 90.0, 0.95)])
    west, _, east, _ = drawn["bbox"]
    assert west == pytest.approx(180 - 2000 / 109_639, abs=1e-5)
    assert east == pytest.approx(-180 + 2000 / 109_639, abs=1e-5)
    assert drawn["features"][0]["geometry"]["type"] == "MultiPolygon"


@pytest.mark.parametrize(
    ("latitude", "longitude", "ellipses"),
    [
        (91.0, 0.0, [ErrorEllipse(2.0, 1.0, 0.0, 0.9)]),
        (math.nan, 0.0, [ErrorEllipse(2.0, 1.0, 0.0, 0.9)]),
        (0.0, math.inf, [ErrorEllipse(2.0, 1.0, 0.0, 0.9)]),
        (0.0, 0.0, []),
    ],
)
def test_invalid_position_or_missing_ellipse_is_rejected(latitude, longitude, ellipses):
    """An invalid position or a fix without an ellipse raises `ValueError` instead of producing bad GeoJSON."""
    with pytest.raises(ValueError, match="each fix needs"):
        collection(latitude, longitude, ellipses)


def test_argument_lists_of_different_lengths_are_rejected():
    """The lists of identities, positions and ellipses must all have the same length."""
    with pytest.raises(ValueError, match="differ in number"):
        feature_collections([IDENTITY], [1.0, 2.0], [1.0, 2.0], [[ErrorEllipse(2.0, 1.0, 0.0, 0.9)]])


def test_empty_batch_gives_an_empty_list():
    """An empty batch of fixes produces no feature collections."""
    assert feature_collections([], [], [], []) == []
