import math

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.geo.ellipse import principal_axes
from heimdall.geo.wgs84 import enu_to_wgs84, metres_per_degree
from heimdall.model.contract.document import ModelContract
from heimdall.model.outputs import expected_components, read_outputs
from tests.support.graphs import contract

METRES = {
    "output": "p",
    "frame": "enu_m",
    "origin": {"latitude": 45, "longitude": 7},
    "axes": ["east", "north"],
}
DEGREES = {"output": "p", "frame": "wgs84_deg", "axes": ["latitude", "longitude"], "scale": [1, 1e300]}
ORIGIN = (45.0, 7.0)


def read(position, uncertainty, raw, uncertain, *, origins=None, confidence=None):
    """Read rows of outputs with a contract's position and uncertainty."""
    changes = {"confidence": {"output": "c"}} if confidence is not None else {}
    read_by = ModelContract.model_validate(
        contract(position=position, uncertainty={"output": "u"} | uncertainty, **changes)
    )
    outputs = {"p": np.asarray(raw, np.float32), "u": np.asarray(uncertain, np.float32)}
    if confidence is not None:
        outputs["c"] = np.asarray(confidence, np.float32)
    return read_outputs(read_by, outputs, origins or [ORIGIN] * len(raw))


def covariance_of(uncertainty, uncertain, *, axes=("east", "north"), **position):
    """The covariance of one item, east and north, in m²."""
    fixes = read(METRES | {"axes": list(axes)} | position, uncertainty, [[0, 0]], [uncertain])
    return fixes.covariance_m2[0]


@pytest.mark.parametrize(
    ("uncertainty", "uncertain", "expected"),
    [
        ({"kind": "sigma"}, [3, 4], [[9, 0], [0, 16]]),
        ({"kind": "sigma"}, [3], [[9, 0], [0, 9]]),
        ({"kind": "sigma", "of": "total"}, [4], [[8, 0], [0, 8]]),
        ({"kind": "sigma", "scale": 2}, [3, 4], [[36, 0], [0, 64]]),
        ({"kind": "variance"}, [3, 4], [[3, 0], [0, 4]]),
        ({"kind": "variance", "of": "total"}, [3, 4], [[1.5, 0], [0, 2]]),
        ({"kind": "variance", "of": "total"}, [3], [[1.5, 0], [0, 1.5]]),
        ({"kind": "log_variance"}, [0, math.log(5)], [[1, 0], [0, 5]]),
        ({"kind": "log_variance", "of": "total"}, [math.log(6)], [[3, 0], [0, 3]]),
        ({"kind": "log_variance", "of": "total", "scale": 3}, [math.log(6)], [[27, 0], [0, 27]]),
        ({"kind": "cholesky"}, [2, 3, 4], [[4, 6], [6, 25]]),
        ({"kind": "cholesky", "scale": 0.5}, [2, 3, 4], [[1, 1.5], [1.5, 6.25]]),
        ({"kind": "sigma_rho"}, [2, 3, 0.5], [[4, 3], [3, 9]]),
        ({"kind": "sigma_rho", "scale": 2}, [2, 3, -0.5], [[16, -12], [-12, 36]]),
    ],
)
def test_each_kind_of_uncertainty_is_read_as_it_was_trained(uncertainty, uncertain, expected):
    """Compared with covariances computed by hand: every kind, per axis or for both, with and without recalibration."""
    np.testing.assert_allclose(covariance_of(uncertainty, uncertain), expected, rtol=1e-6)


@pytest.mark.parametrize(
    ("uncertainty", "uncertain", "expected"),
    [
        ({"kind": "sigma"}, [3, 4], [[16, 0], [0, 9]]),
        ({"kind": "cholesky"}, [2, 3, 4], [[25, 6], [6, 4]]),
        ({"kind": "sigma_rho"}, [2, 3, -0.5], [[9, -3], [-3, 4]]),
    ],
)
def test_the_axes_order_of_the_position_is_that_of_the_uncertainty(uncertainty, uncertain, expected):
    """For a model with north first, the covariance is reordered to east, north."""
    np.testing.assert_allclose(covariance_of(uncertainty, uncertain, axes=("north", "east")), expected, rtol=1e-6)


def test_the_positions_scale_applies_to_its_uncertainty():
    """z-scores are converted with the target's deviation; a mirrored axis mirrors the correlation."""
    scaled = covariance_of({"kind": "sigma_rho"}, [2, 3, 0.5], scale=[10, -20], offset=[5, 5])
    np.testing.assert_allclose(scaled, [[400, -600], [-600, 3600]], rtol=1e-6)


def test_degrees_become_metres_at_the_latitude_of_the_fix():
    """A degree of longitude is shorter in the north, so sigma in degrees is converted at the fix."""
    position = {"output": "p", "frame": "wgs84_deg", "axes": ["latitude", "longitude"]}
    fixes = read(position, {"kind": "sigma"}, [[0, 7], [60, 7]], [[0.01, 0.02]] * 2, origins=[None, None])
    for row, latitude in enumerate((0.0, 60.0)):
        north, east = metres_per_degree(latitude)
        np.testing.assert_allclose(
            fixes.covariance_m2[row], np.diag([(0.02 * east) ** 2, (0.01 * north) ** 2]), rtol=1e-6
        )
    assert fixes.covariance_m2[0, 0, 0] > 3.9 * fixes.covariance_m2[1, 0, 0]


def test_degrees_of_a_flat_plane_are_its_own_metres():
    """Models trained on a flat plane are read on the same plane."""
    position = {
        "output": "p",
        "frame": "delta_deg",
        "origin": "centroid",
        "axes": ["latitude", "longitude"],
        "metres_per_degree": [111_000, 78_000],
    }
    fixes = read(position, {"kind": "sigma"}, [[0.1, 0.2]], [[0.01, 0.02]])
    assert (fixes.latitude_deg[0], fixes.longitude_deg[0]) == pytest.approx((45.1, 7.2), abs=1e-7)
    np.testing.assert_allclose(fixes.covariance_m2[0], np.diag([1560.0**2, 1110.0**2]), rtol=1e-6)


@pytest.mark.parametrize("axes", [["latitude", "longitude"], ["longitude", "latitude"]])
def test_absolute_degrees_are_scaled_and_shifted_per_axis(axes):
    """Raw * scale + offset, in the model's order of axes."""
    position = {"output": "p", "frame": "wgs84_deg", "axes": axes, "scale": [2, 4], "offset": [1, -1]}
    fixes = read(position, {"kind": "sigma"}, [[5, 10]], [[1, 1]], origins=[None])
    by_axis = dict(zip(axes, (11.0, 39.0), strict=True))
    assert (fixes.latitude_deg[0], fixes.longitude_deg[0]) == (by_axis["latitude"], by_axis["longitude"])


def test_relative_degrees_count_from_each_items_origin():
    """Items of a batch have their own centroids."""
    position = {"output": "p", "frame": "delta_deg", "origin": "centroid", "axes": ["longitude", "latitude"]}
    fixes = read(position, {"kind": "sigma"}, [[1, 2], [1, 2]], [[1, 1]] * 2, origins=[(45.0, 7.0), (-10.0, 179.5)])
    assert fixes.latitude_deg.tolist() == [47.0, -8.0]
    assert fixes.longitude_deg.tolist() == [8.0, -179.5]


@pytest.mark.parametrize("axes", [["east", "north"], ["north", "east"]])
def test_metres_are_moved_along_the_ellipsoid(axes):
    """East and north of the origin, in either order."""
    raw = [30_000.0, -20_000.0]
    moved = dict(zip(axes, raw, strict=True))
    fixes = read(METRES | {"axes": axes}, {"kind": "sigma"}, [raw], [[1, 1]])
    latitude, longitude = enu_to_wgs84(45.0, 7.0, moved["east"], moved["north"])
    assert (fixes.latitude_deg[0], fixes.longitude_deg[0]) == pytest.approx((float(latitude), float(longitude)))


def test_triangulation_is_read_exactly():
    """z-scored north and east on the flat plane of the training; exp(log variance) is the total in z units."""
    position = {
        "output": "p",
        "frame": "enu_m",
        "origin": "centroid",
        "axes": ["north", "east"],
        "scale": [30_000, 40_000],
        "offset": [1_000, -2_000],
        "metres_per_degree": [111_000, 78_000],
    }
    fixes = read(position, {"kind": "log_variance", "of": "total"}, [[0.5, -0.25]], [[math.log(0.02)]])
    assert fixes.latitude_deg[0] == pytest.approx(45 + 16_000 / 111_000, abs=1e-9)
    assert fixes.longitude_deg[0] == pytest.approx(7 - 12_000 / 78_000, abs=1e-9)
    np.testing.assert_allclose(fixes.covariance_m2[0], np.diag([0.01 * 40_000**2, 0.01 * 30_000**2]), rtol=1e-6)


def test_a_single_uncertainty_may_lack_its_column_axis():
    """(B,) is read like (B, 1)."""
    fixes = read(METRES, {"kind": "sigma"}, [[0, 0], [0, 0]], [2, 3])
    np.testing.assert_allclose(fixes.covariance_m2, [np.eye(2) * 4, np.eye(2) * 9])


@pytest.mark.parametrize(
    ("kind", "components"),
    [("sigma", (1, 2)), ("variance", (1, 2)), ("log_variance", (1, 2)), ("cholesky", (3,)), ("sigma_rho", (3,))],
)
def test_components_belong_to_their_kind(kind, components):
    """A diagonal has one or two numbers, a full covariance three."""
    document = contract(uncertainty={"output": "u", "kind": kind})
    assert expected_components(ModelContract.model_validate(document)) == components


@pytest.mark.parametrize(
    ("kind", "uncertain"),
    [
        ("variance", [[1.0, 0.5], [0.5, 1.0]]),
        ("sigma", [1.0, 0.5, 1.0]),
        ("cholesky", [[1.0, 0.0], [0.5, 1.0]]),
        ("cholesky", [1.0, 1.0]),
        ("sigma_rho", [1.0, 1.0]),
    ],
)
def test_other_components_are_refused_not_read_as_some(kind, uncertain):
    """A full matrix read as a diagonal would silently lose its correlation."""
    with pytest.raises(ValueError, match=rf"output 'u' has {np.size(uncertain)} components; {kind} has"):
        read(METRES, {"kind": kind}, [[0, 0]], [uncertain])


def test_a_diagonal_has_no_negative_zero():
    """Not even if the scale of an axis is negative; it would be visible in the JSON."""
    fixes = read(METRES | {"scale": [-1, 1]}, {"kind": "sigma"}, [[0, 0]], [[1, 1]])
    assert not np.signbit(fixes.covariance_m2).any()


@pytest.mark.parametrize(
    ("raw", "uncertainty", "uncertain", "confidence", "fault"),
    [
        ([2.2e7, 0], {"kind": "sigma"}, [1, 1], 0.5, "farther from its origin"),
        ([0, -1e30], {"kind": "sigma"}, [1, 1], 0.5, "farther from its origin"),
        ([math.nan, 0], {"kind": "sigma"}, [1, 1], 0.5, "not finite"),
        ([0, math.inf], {"kind": "sigma"}, [1, 1], 0.5, "not finite"),
        ([0, 0], {"kind": "sigma"}, [0, 1], 0.5, "not positive definite"),
        ([0, 0], {"kind": "sigma"}, [math.nan, 1], 0.5, "not positive definite"),
        ([0, 0], {"kind": "variance"}, [-1, 1], 0.5, "not positive definite"),
        ([0, 0], {"kind": "log_variance"}, [1000, 0], 0.5, "not positive definite"),
        ([0, 0], {"kind": "log_variance"}, [-1000, 0], 0.5, "not positive definite"),
        ([0, 0], {"kind": "cholesky"}, [1, 1, 0], 0.5, "not positive definite"),
        ([0, 0], {"kind": "sigma_rho"}, [1, 1, 1], 0.5, "not positive definite"),
        ([0, 0], {"kind": "sigma_rho"}, [1, 1, 1.5], 0.5, "not positive definite"),
        ([0, 0], {"kind": "sigma"}, [1, 1], 1.5, "not within 0..1"),
        ([0, 0], {"kind": "sigma"}, [1, 1], -0.1, "not within 0..1"),
        ([0, 0], {"kind": "sigma"}, [1, 1], math.nan, "not within 0..1"),
    ],
)
def test_what_is_no_fix_is_reported_per_item(raw, uncertainty, uncertain, confidence, fault):
    """An invalid item has its reason, and the others have a fix."""
    good = {"cholesky": [1, 0, 1], "sigma_rho": [1, 1, 0]}.get(uncertainty["kind"], [1, 1])
    fixes = read(METRES, uncertainty, [raw, [0, 0]], [uncertain, good], confidence=[confidence, 0.5])
    assert fixes.faults[0] is not None
    assert fault in fixes.faults[0]
    assert fixes.faults[1] is None


def test_a_latitude_beyond_the_pole_is_a_fault():
    """Longitudes wrap, latitudes do not."""
    position = {"output": "p", "frame": "wgs84_deg", "axes": ["latitude", "longitude"]}
    fixes = read(position, {"kind": "sigma"}, [[90.5, 7], [45, 367]], [[1, 1]] * 2, origins=[None, None])
    assert "not a place on Earth (latitude 90.5)" in (fixes.faults[0] or "")
    assert fixes.faults[1] is None
    assert fixes.longitude_deg[1] == 7.0


def test_an_uncertainty_far_larger_than_the_earth_is_a_fault():
    """The area of such an ellipse would be infinite, which JSON cannot represent."""
    fixes = read(METRES, {"kind": "log_variance"}, [[0, 0]], [[709, 709]])
    assert fixes.faults[0] is not None


def test_confidence_is_handed_on():
    """The confidence is read per item if the contract names an output for it."""
    sure = read(METRES, {"kind": "sigma"}, [[0, 0]] * 2, [[1, 1]] * 2, confidence=[[0.0], [1.0]])
    assert [fix.confidence for fix in sure.items] == [0.0, 1.0]
    assert sure.faults == (None, None)
    assert read(METRES, {"kind": "sigma"}, [[0, 0]], [[1, 1]]).items[0].confidence is None


@given(
    st.sampled_from(
        [METRES, METRES | {"scale": [1e300, -1e-300]}, METRES | {"metres_per_degree": [1e-300, 1]}, DEGREES]
    ),
    st.sampled_from(["sigma", "variance", "log_variance", "cholesky", "sigma_rho"]),
    st.lists(st.floats(width=32), min_size=5, max_size=5),
)
def test_no_output_raises_an_exception(position, kind, numbers):
    """Python's floats raise where numpy's warn. Any numbers give a fault, or a finite fix."""
    fixes = read(position, {"kind": kind}, [numbers[:2]], [numbers[2 : 5 if kind in {"cholesky", "sigma_rho"} else 4]])
    assert fixes.faults[0] or np.isfinite([*fixes.items[0][:2], *fixes.covariance_m2.ravel()]).all()


sigmas = st.floats(0.1, 1e5)


@given(sigmas, sigmas, st.floats(-0.99, 0.99), st.sampled_from([["east", "north"], ["north", "east"]]))
def test_two_ways_to_write_a_covariance_agree(first, second, rho, axes):
    """Standard deviations with a correlation and a Cholesky factor of the same matrix give the same result."""
    lower = [first, rho * second, second * math.sqrt(1 - rho**2)]
    by_rho = covariance_of({"kind": "sigma_rho"}, [first, second, rho], axes=axes)
    by_factor = covariance_of({"kind": "cholesky"}, lower, axes=axes)
    np.testing.assert_allclose(by_rho, by_factor, rtol=1e-5, atol=1e-5 * first * second)


ABSOLUTE = DEGREES | {"scale": [1, 1]}
X_Y = {"unit": "m", "axes": ["east", "north"]}


@pytest.mark.parametrize(
    ("position", "raw"),
    [
        (ABSOLUTE, [45, 7]),
        (ABSOLUTE | {"axes": ["longitude", "latitude"], "scale": [2, 5], "offset": [7, 45]}, [0, 0]),
        (METRES | {"axes": ["north", "east"], "scale": [1e4, 2e4]}, [0, 0]),
    ],
)
@pytest.mark.parametrize(("axes", "variances"), [(["east", "north"], [900, 6400]), (["north", "east"], [6400, 900])])
def test_sigmas_in_metres_do_not_depend_on_the_position(position, raw, axes, variances):
    """Neither on its unit, nor on its scale or order."""
    fixes = read(position, {"kind": "sigma", "unit": "m", "axes": axes}, [raw], [[30, 80]])
    np.testing.assert_allclose(fixes.covariance_m2[0], np.diag(variances))


def test_sigmas_in_degrees_beside_a_position_in_metres():
    """They become metres at the fix."""
    stated = {"kind": "sigma", "unit": "deg", "axes": ["latitude", "longitude"]}
    north_m, east_m = metres_per_degree(45.0)
    expected = np.diag([(0.25 * east_m) ** 2, (0.5 * north_m) ** 2])
    np.testing.assert_allclose(covariance_of(stated, [0.5, 0.25], scale=[1e4, 1e4]), expected, rtol=1e-6)


def test_axes_without_a_unit_keep_the_scale_of_each_direction():
    """The position is east first, the sigmas are north first."""
    found = covariance_of({"kind": "sigma", "axes": ["north", "east"]}, [3, 4], scale=[10, 100])
    np.testing.assert_allclose(found, np.diag([40**2, 300**2]))


@pytest.mark.parametrize(
    ("changes", "uncertain", "azimuth_deg"),
    [
        ({"angle_unit": "deg"}, [200, 50, 30], 60),
        ({"angle_unit": "rad"}, [200, 50, math.radians(-30)], 120),
        ({"angle_unit": "deg"}, [50, 200, 30], 150),
        ({"angle_unit": "deg", "axes": ["north", "east"]}, [200, 50, 30], 30),
    ],
)
def test_two_sigmas_and_an_angle_are_the_axes_of_the_ellipse(changes, uncertain, azimuth_deg):
    """From east the angle turns counter-clockwise; from north it is an azimuth."""
    (fix,) = read(ABSOLUTE, {"kind": "sigma_angle"} | X_Y | changes, [[45, 7]], [uncertain]).items
    assert principal_axes(fix.covariance_m2)[:3] == pytest.approx((200, 50, azimuth_deg))


@pytest.mark.parametrize("angle", [math.inf, math.nan])
def test_an_angle_that_is_not_finite_spoils_its_own_item_only(angle):
    """It raises nothing."""
    stated = {"kind": "sigma_angle", "angle_unit": "rad"} | X_Y
    fixes = read(ABSOLUTE, stated, [[45, 7]] * 2, [[2, 1, angle], [2, 1, 0]])
    assert fixes.faults == ("the model's covariance is not positive definite", None)


@pytest.mark.parametrize(
    ("stated", "message"),
    [
        ({"kind": "sigma", "unit": "m"}, "a unit needs axes"),
        ({"kind": "sigma", "axes": ["east", "longitude"]}, "one direction twice"),
        ({"kind": "sigma_angle"}, "needs angle_unit"),
        ({"kind": "sigma_rho", "angle_unit": "deg"}, "the other kinds take none"),
        ({"kind": "sigma_angle", "angle_unit": "deg", "of": "total"}, "describes both axes"),
    ],
)
def test_an_uncertainty_that_could_be_misread_is_refused(stated, message):
    """Neither the order of sigmas with their own unit nor the unit of an angle is guessed."""
    with pytest.raises(ValueError, match=message):
        covariance_of(stated, [1, 1])
