"""Tests that the model, clock calibration and outcomes which each release stored for the corpus still work."""

import json
import math
import shutil

import pytest

import heimdall
from heimdall.client.outcomes import read_outcome
from tests.promises.answers import CORPUS
from tests.promises.record import RELEASED
from tests.promises.test_stored import assert_holds

pytestmark = pytest.mark.parametrize("stored", sorted(RELEASED.glob("*/corpus")), ids=lambda folder: folder.parent.name)


def distance_m(fix, other):
    """Return the distance between two nearby fixes, to a few percent."""
    first, second = ((one.position.latitude, 0.7 * one.position.longitude) for one in (fix, other))
    return 111e3 * math.dist(first, second)


def test_stored_model_passes_its_golden_vector_and_locates(stored, tmp_path):
    """Loading a model validates it."""
    scene = heimdall.load(CORPUS / "scene.sigmf-meta")
    shutil.copy(stored / "contract.json", tmp_path)
    fix = heimdall.Locator(shutil.copy(stored.parent / "builtin.onnx", tmp_path / "model.onnx")).locate(scene)
    assert distance_m(fix, heimdall.locate(scene)) < fix.ellipse.semi_major_m


def test_stored_calibration_corrects_the_clocks(stored):
    """With the stored table, each reference transmission is located where it was sent."""
    references = heimdall.read_arrivals(CORPUS / "references.csv", stored / "clocks.csv")
    for reference, fix in zip(references, heimdall.Locator().locate_many(references), strict=True):
        known = fix.model_copy(update={"position": reference.place})
        assert distance_m(fix, known) < 3 * fix.ellipse.semi_major_m < 300


def test_stored_outcomes_open_whole(stored):
    """Every field of a stored result is read."""
    outcomes = json.loads((stored / "outcomes.json").read_bytes())
    assert outcomes
    for job_id, outcome in outcomes.items():
        assert_holds(read_outcome(job_id, json.dumps(outcome).encode()).model_dump(mode="json"), outcome)
