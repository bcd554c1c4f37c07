import math

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.outputs import expected_components, read_outputs
from heimdall.numerics.geo.ellipse import principal_axes
from heimdall.numerics.geo.wgs84 import enu_to_wgs84, metres_per_degree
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
    """Decode raw model outputs using the given `position` and `uncertainty` sections of a contract."""
    changes = {"confidence": {"output": "c"}} if confidence is not None else {}
    read_by = ModelContract.model_validate(
        contract(position=position, uncertainty={"output": "u"} | uncertainty, **changes)
    )
    outputs = {"p": np.asarray(raw, np.float32), "u": np.asarray(uncertain, np.float32)}
    if confidence is not None:
        outputs["c"] = np.asarray(confidence, np.float32)
    return read_outputs(read_by, outputs, origins or [ORIGIN] * len(raw))


def covariance_of(uncertainty, uncertain, *, axes=("east", "north"), **position):
    """Decode one uncertainty output and return its east-north covariance in m²."""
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
def test_each_uncertainty_kind_is_converted_to_the_right_covariance(uncertainty, uncertain, expected):
    """Every uncertainty kind gives the expected covariance, whether per-axis or total, scaled or unscaled."""
    np.testing.assert_allclose(covariance_of(uncertainty, uncertain), expected, rtol=1e-6)


@pytest.mark.parametrize(
    ("uncertainty", "uncertain", "expected"),
    [
        ({"kind": "sigma"}, [3, 4], [[16, 0], [0, 9]]),
        ({"kind": "cholesky"}, [2, 3, 4], [[25, 6], [6, 4]]),
        ({"kind": "sigma_rho"}, [2, 3, -0.5], [[9, -3], [-3, 4]]),
    ],
)
def test_uncertainty_uses_the_axis_order_of_the_position(uncertainty, uncertain, expected):
    """If the model outputs north first, the covariance is reordered to east, north."""
    np.testing.assert_allclose(covariance_of(uncertainty, uncertain, axes=("north", "east")), expected, rtol=1e-6)


def test_position_scale_also_applies_to_the_uncertainty():
    """Sigmas are multiplied by the position scale, and a negative scale flips the sign of the correlation."""
    scaled = covariance_of({"kind": "sigma_rho"}, [2, 3, 0.5], scale=[10, -20], offset=[5, 5])
    np.testing.assert_allclose(scaled, [[400, -600], [-600, 3600]], rtol=1e-6)


def test_degrees_become_metres_at_the_latitude_of_the_fix():
    """Sigmas in degrees are converted at the fix's latitude, since degrees of longitude shrink towards the poles."""
    position = {"output": "p", "frame": "wgs84_deg", "axes": ["latitude", "longitude"]}
    fixes = read(position, {"kind": "sigma"}, [[0, 7], [60, 7]], [[0.01, 0.02]] * 2, origins=[None, None])
    for row, latitude in enumerate((0.0, 60.0)):
        north, east = metres_per_degree(latitude)
        np.testing.assert_allclose(
            fixes.covariance_m2[row], np.diag([(0.02 * east) ** 2, (0.01 * north) ** 2]), rtol=1e-6
        )
    assert fixes.covariance_m2[0, 0, 0] > 3.9 * fixes.covariance_m2[1, 0, 0]


def test_flat_plane_model_uses_its_own_metres_per_degree():
    """The outputs of a model trained on a flat plane are converted with that plane's scale factors."""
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
    """The position is `raw * scale + offset`, in the model's axis order."""
    position = {"output": "p", "frame": "wgs84_deg", "axes": axes, "scale": [2, 4], "offset": [1, -1]}
    fixes = read(position, {"kind": "sigma"}, [[5, 10]], [[1, 1]], origins=[None])
    by_axis = dict(zip(axes, (11.0, 39.0), strict=True))
    assert (fixes.latitude_deg[0], fixes.longitude_deg[0]) == (by_axis["latitude"], by_axis["longitude"])


def test_relative_degrees_are_added_to_the_origin_of_each_item():
    """Each item in a batch uses its own receiver centroid as the origin."""
    position = {"output": "p", "frame": "delta_deg", "origin": "centroid", "axes": ["longitude", "latitude"]}
    fixes = read(position, {"kind": "sigma"}, [[1, 2], [1, 2]], [[1, 1]] * 2, origins=[(45.0, 7.0), (-10.0, 179.5)])
    assert fixes.latitude_deg.tolist() == [47.0, -8.0]
    assert fixes.longitude_deg.tolist() == [8.0, -179.5]


@pytest.mark.parametrize("axes", [["east", "north"], ["north", "east"]])
def test_offsets_in_metres_are_applied_along_the_ellipsoid(axes):
    """East and north offsets from the origin are converted geodesically, in either axis order."""
    raw = [30_000.0, -20_000.0]
    moved = dict(zip(axes, raw, strict=True))
    fixes = read(METRES | {"axes": axes}, {"kind": "sigma"}, [raw], [[1, 1]])
    latitude, longitude = enu_to_wgs84(45.0, 7.0, moved["east"], moved["north"])
    assert (fixes.latitude_deg[0], fixes.longitude_deg[0]) == pytest.approx((float(latitude), float(longitude)))


def test_triangulation_model_outputs_are_decoded_exactly():
    """Standardised north and east outputs are decoded on a flat plane, with the total variance split evenly."""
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


def test_scalar_uncertainty_may_omit_its_last_axis():
    """An uncertainty output of shape (B,) is treated like one of shape (B, 1)."""
    fixes = read(METRES, {"kind": "sigma"}, [[0, 0], [0, 0]], [2, 3])
    np.testing.assert_allclose(fixes.covariance_m2, [np.eye(2) * 4, np.eye(2) * 9])


@pytest.mark.parametrize(
    ("kind", "components"),
    [("sigma", (1, 2)), ("variance", (1, 2)), ("log_variance", (1, 2)), ("cholesky", (3,)), ("sigma_rho", (3,))],
)
def test_each_uncertainty_kind_has_the_expected_number_of_components(kind, components):
    """A diagonal covariance has one or two components, and a full covariance has three."""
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
def test_wrong_number_of_uncertainty_components_is_rejected(kind, uncertain):
    """An uncertainty output with the wrong number of components is rejected.

    A full matrix read as a diagonal would silently lose its correlation.
    """
    with pytest.raises(ValueError, match=rf"output 'u' has {np.size(uncertain)} components, but the kind {kind} needs"):
        read(METRES, {"kind": kind}, [[0, 0]], [uncertain])


def test_diagonal_covariance_contains_no_negative_zero():
    """A negative axis scale does not produce -0.0, which would be visible in the JSON."""
    fixes = read(METRES | {"scale": [-1, 1]}, {"kind": "sigma"}, [[0, 0]], [[1, 1]])
    assert not np.signbit(fixes.covariance_m2).any()


@pytest.mark.parametrize(
    ("raw", "uncertainty", "uncertain", "confidence", "fault"),
    [
        ([2.2e7, 0], {"kind": "sigma"}, [1, 1], 0.5, "impossibly far from its origin"),
        ([0, -1e30], {"kind": "sigma"}, [1, 1], 0.5, "impossibly far from its origin"),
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
def test_invalid_output_fails_only_its_own_batch_item(raw, uncertainty, uncertain, confidence, fault):
    """An item with invalid outputs gets an error reason, while the rest of the batch gets fixes."""
    good = {"cholesky": [1, 0, 1], "sigma_rho": [1, 1, 0]}.get(uncertainty["kind"], [1, 1])
    fixes = read(METRES, uncertainty, [raw, [0, 0]], [uncertain, good], confidence=[confidence, 0.5])
    assert fixes.faults[0] is not None
    assert fault in fixes.faults[0]
    assert fixes.faults[1] is None


def test_latitude_beyond_the_pole_is_an_error():
    """An out-of-range longitude is wrapped, but an out-of-range latitude is an error."""
    position = {"output": "p", "frame": "wgs84_deg", "axes": ["latitude", "longitude"]}
    fixes = read(position, {"kind": "sigma"}, [[90.5, 7], [45, 367]], [[1, 1]] * 2, origins=[None, None])
    assert "has an invalid latitude, 90.5" in (fixes.faults[0] or "")
    assert fixes.faults[1] is None
    assert fixes.longitude_deg[1] == 7.0


def test_uncertainty_far_larger_than_the_earth_is_an_error():
    """A huge uncertainty is rejected because its ellipse area would be infinite, which JSON cannot represent."""
    fixes = read(METRES, {"kind": "log_variance"}, [[0, 0]], [[709, 709]])
    assert fixes.faults[0] is not None


def test_confidence_output_is_passed_to_the_fix():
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
def test_decoding_never_raises_for_any_output_values(position, kind, numbers):
    """Decoding any model output gives either a finite fix or an error reason, and never raises.

    This needs testing because Python float arithmetic raises exceptions in cases where NumPy only warns.
    """
    fixes = read(position, {"kind": kind}, [numbers[:2]], [numbers[2 : 5 if kind in {"cholesky", "sigma_rho"} else 4]])
    assert fixes.faults[0] or np.isfinite([*fixes.items[0][:2], *fixes.covariance_m2.ravel()]).all()


sigmas = st.floats(0.1, 1e5)


@given(sigmas, sigmas, st.floats(-0.99, 0.99), st.sampled_from([["east", "north"], ["north", "east"]]))
def test_sigma_rho_and_cholesky_forms_give_the_same_covariance(first, second, rho, axes):
    """A covariance decodes identically from sigmas with a correlation and from its Cholesky factor."""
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
def test_sigmas_in_metres_do_not_depend_on_the_position_encoding(position, raw, axes, variances):
    """Sigmas with their own unit and axes ignore the unit, scale and axis order of the position."""
    fixes = read(position, {"kind": "sigma", "unit": "m", "axes": axes}, [raw], [[30, 80]])
    np.testing.assert_allclose(fixes.covariance_m2[0], np.diag(variances))


def test_sigmas_may_be_in_degrees_while_the_position_is_in_metres():
    """Sigmas in degrees are converted to metres at the latitude of the fix."""
    stated = {"kind": "sigma", "unit": "deg", "axes": ["latitude", "longitude"]}
    north_m, east_m = metres_per_degree(45.0)
    expected = np.diag([(0.25 * east_m) ** 2, (0.5 * north_m) ** 2])
    np.testing.assert_allclose(covariance_of(stated, [0.5, 0.25], scale=[1e4, 1e4]), expected, rtol=1e-6)


def test_each_sigma_uses_the_scale_of_its_own_axis_if_sigma_and_position_axis_orders_differ():
    """North-first sigmas are scaled correctly when the position is east-first."""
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
def test_sigma_angle_output_gives_the_axes_and_azimuth_of_the_ellipse(changes, uncertain, azimuth_deg):
    """The ellipse angle is measured from the first axis: counter-clockwise from east, or clockwise from north."""
    (fix,) = read(ABSOLUTE, {"kind": "sigma_angle"} | X_Y | changes, [[45, 7]], [uncertain]).items
    assert principal_axes(fix.covariance_m2)[:3] == pytest.approx((200, 50, azimuth_deg))


@pytest.mark.parametrize("angle", [math.inf, math.nan])
def test_non_finite_angle_fails_only_its_own_batch_item(angle):
    """An infinite or NaN angle gives an error for that item without raising an exception."""
    stated = {"kind": "sigma_angle", "angle_unit": "rad"} | X_Y
    fixes = read(ABSOLUTE, stated, [[45, 7]] * 2, [[2, 1, angle], [2, 1, 0]])
    assert fixes.faults == ("the model's covariance is not positive definite", None)


@pytest.mark.parametrize(
    ("stated", "message"),
    [
        ({"kind": "sigma", "unit": "m"}, "axes must be set too"),
        ({"kind": "sigma", "axes": ["east", "longitude"]}, "one direction twice"),
        ({"kind": "sigma_angle"}, "needs angle_unit"),
        ({"kind": "sigma_rho", "angle_unit": "deg"}, "the other kinds must not have it"),
        ({"kind": "sigma_angle", "angle_unit": "deg", "of": "total"}, "describes each axis separately"),
    ],
)
def test_ambiguous_uncertainty_specification_is_rejected(stated, message):
    """A contract that gives a unit for the sigmas must also give their axis order. An angle always needs a unit."""
    with pytest.raises(ValueError, match=message):
        covariance_of(stated, [1, 1])
