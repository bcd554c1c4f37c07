"""Tests for exporting the TDOA solver to ONNX, both as the built-in model and as custom variants."""

import json

import numpy as np
import onnx
import pytest

from heimdall.client.local import Locator
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.builtin.export import write_solver
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall.inference.model.golden import VERSION_KEY
from heimdall.wire.transmitter import Transmitter
from tests.support.networks import Layout

LAYOUT = Layout.random(np.random.default_rng(1), 5, 60e3)


def contents(path):
    """Return a model file's serialised graph, its contract without the golden vectors, and the golden vectors."""
    model = onnx.load(path)
    onnx.checker.check_model(model)
    contract = json.loads(model.metadata_props[0].value)
    return model.graph.SerializeToString(deterministic=True), contract, contract.pop("golden")


def test_shipped_model_is_up_to_date_with_the_export_code(tmp_path):
    """The shipped model matches a fresh export. If this fails, run `python -m heimdall.inference.builtin.export`.

    Golden vectors are compared with a tolerance, because their last digits depend on the processor.
    """
    shipped, written = contents(BUILTIN), contents(write_solver(tmp_path / "new" / "solver.onnx"))
    assert shipped[:2] == written[:2]
    for old, new in zip(shipped[2], written[2], strict=True):
        if "sigmf" in new:  # The shipped file is not re-exported for each version, to keep its digest stable.
            assert new["sigmf"]["global"].pop(VERSION_KEY) == FEATURES_VERSION
            old["sigmf"]["global"].pop(VERSION_KEY, None)
        assert (old.keys(), old.get("sigmf")) == (new.keys(), new.get("sigmf"))
        for name, values in old["expected"].items():
            assert new["expected"][name] == pytest.approx(values, rel=old["rtol"], abs=old["atol"])
    assert BUILTIN.stat().st_size < 100_000


def test_custom_solver_uses_its_configured_bands_clock_sigma_and_height(tmp_path):
    """The export options act as defaults, and a job's own transmitter settings override them."""
    drone = Transmitter(height_m=3000.0, height_sigma_m=10.0)
    options = {"bands": [(-4000, -5), (5, 4000)], "max_lag_s": 1e-3, "weighting": "phat", "time_sigma_ns": 50.0}
    locator = Locator(write_solver(tmp_path / "drone.onnx", receivers=5, transmitter=drone, **options))
    fix = locator.request(LAYOUT.capture(LAYOUT.straight_m(3000.0)))
    assert LAYOUT.error_m(fix) < 100
    assert (fix.signal.band_hz, fix.signal.source) == ((-4000, 4000), "contract")
    assert (fix.path.propagation, round(fix.path.height_m, -2)) == ("line_of_sight", 3000)
    on_the_ground = locator.request(LAYOUT.arrivals(LAYOUT.ground_m(), None, transmitter={"propagation": "ground"}))
    assert LAYOUT.error_m(on_the_ground) < 1


@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"receivers": 2}, "min_present is 3, but set/max allows only 2"),
        ({"bands": [(5, -5)]}, "must be in ascending order"),
        ({"weighting": "phat"}, "needs both the bands and the largest lag"),
        ({"bands": [(-5e3, 5e3)], "max_lag_s": 3e-3, "max_offset_hz": 400.0}, "max_offset_hz 400 is too large"),
        ({"transmitter": Transmitter(band_hz=(0, 1))}, "timing/bands"),
    ],
)
def test_contradictory_export_options_are_rejected_without_writing_a_file(tmp_path, options, cause):
    """The error explains which export options are in conflict."""
    with pytest.raises(ValueError, match=cause):
        write_solver(tmp_path / "solver.onnx", **options)
    assert not list(tmp_path.iterdir())
