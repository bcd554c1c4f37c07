"""Tests for out-of-distribution detection (the `unfamiliar` flag) in the example timing models."""

import pytest

from bench.accuracy.timing.faults import FAULTS, Fault
from bench.accuracy.timing.locating import load, locate
from examples.demo import MODELS
from heimdall.simulation.network import NETWORKS
from heimdall.simulation.scenes import fresh_scenes
from heimdall.simulation.simulator import Conditions, Datatype

UNFAMILIAR = [fault for fault in FAULTS if fault.flag == "unfamiliar"]


@pytest.mark.parametrize("network", NETWORKS)
@pytest.mark.parametrize("fault", UNFAMILIAR, ids=lambda fault: fault.title)
def test_signals_unlike_the_training_data_are_flagged(network: str, fault: Fault) -> None:
    """At least 19 of 20 out-of-distribution scenes get the `unfamiliar` flag."""
    scenes = fresh_scenes(NETWORKS[network], 20, 6, conditions=fault.conditions)
    assert locate(load(MODELS / f"{network}-timing.onnx"), scenes).share("unfamiliar") >= 0.95


@pytest.mark.parametrize("datatype", ["ci16_le", "ci8"])
def test_voice_with_multipath_is_not_flagged_as_out_of_distribution(datatype: Datatype) -> None:
    """Fewer than 8 % of ordinary voice scenes are flagged, with either 8-bit or 16-bit samples."""
    scenes = fresh_scenes(NETWORKS["torino"], 60, 7, datatype, conditions=Conditions(echo_s=0.3e-6))
    assert locate(load(MODELS / "torino-timing.onnx"), scenes).share("unfamiliar") < 0.08
