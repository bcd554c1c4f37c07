"""A contract may state a constant sigma for a graph that outputs no uncertainty."""

import numpy as np
import pytest

import heimdall
from heimdall.errors import ModelRejected
from heimdall.inference.model.loading import contract_from
from heimdall.inference.model.outputs import read_outputs
from tests.support.iq_graphs import LEVELS, ORIGIN, iq_contract, write_model, write_recording

CONSTANT = {"kind": "constant", "sigma_m": 50}


@pytest.mark.parametrize(
    "position",
    [
        {"frame": "enu_m", "origin": ORIGIN, "axes": ["north", "east"], "scale": [1000, -3]},
        {"frame": "wgs84_deg", "axes": ["latitude", "longitude"], "scale": [2, 1]},
    ],
)
def test_constant_is_in_metres_however_the_position_is_read(position):
    """Only the uncertainty's own `scale` changes it."""
    document = iq_contract(position=position | {"output": "position"}, uncertainty=CONSTANT | {"scale": 2})
    fixes = read_outputs(contract_from(document), {"position": np.array([[30.0, 7.0]] * 2)}, [(45.0, 7.5)] * 2)
    assert (fixes.faults, fixes.covariance_m2.tolist()) == ((None, None), [[[1e4, 0], [0, 1e4]]] * 2)


def test_graph_with_one_output_gives_a_fix_with_a_circle(tmp_path):
    """Its radius follows from the sigma."""
    locator = heimdall.Locator(write_model(tmp_path, LEVELS, iq_contract()))
    ellipse = locator.locate(heimdall.load(write_recording(tmp_path)).capture).ellipse
    radius_m = 50 * np.sqrt(-2 * np.log(1 - ellipse.confidence))
    assert (ellipse.semi_major_m, ellipse.semi_minor_m) == pytest.approx((radius_m, radius_m))


@pytest.mark.parametrize(
    ("uncertainty", "words"),
    [
        ({"kind": "constant"}, "sigma_m.*the kind constant needs this field"),
        ({"kind": "sigma"}, "output.*the kind sigma needs this field"),
        ({"sigma_m": 50}, "kind"),
        (CONSTANT | {"sigma_m": 0}, "sigma_m.*greater than 0"),
        (CONSTANT | {"sigma_m": float("inf")}, "sigma_m.*finite"),
        (CONSTANT | {"output": "position"}, "constant does not use output"),
        (CONSTANT | {"unit": "deg"}, "constant does not use unit"),
        (CONSTANT | {"of": "total"}, "constant does not use of"),
        ({"kind": "sigma", "output": "sigma", "sigma_m": 50}, "sigma does not use sigma_m"),
    ],
)
def test_field_that_is_missing_or_would_be_ignored_is_named(uncertainty, words):
    """No field is silently without effect."""
    with pytest.raises(ModelRejected, match=words):
        contract_from(iq_contract(uncertainty=uncertainty))
