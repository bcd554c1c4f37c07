"""Tests of `FEATURES_VERSION`, which protects caches and golden vectors when feature computation changes."""

import json
import shutil

import numpy as np
import pytest

from heimdall.errors import ModelRejected
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall.inference.model.golden import VERSION_KEY
from heimdall.inference.model.loading import check_golden
from heimdall.inference.model.session import SessionOptions
from tests.promises.answers import CORPUS, heimdall, succeed
from tests.promises.features import SAVED, features
from tests.promises.record import RELEASED
from tests.support.children import children_in_process  # noqa: F401
from worker.rollout.load.loading import open_model

REMEDY = "raise FEATURES_VERSION, then run `python -m tests.promises.features`"


def test_features_do_not_change_without_a_version_bump():
    """Computed features match those saved for the current `FEATURES_VERSION`, apart from rounding."""
    assert SAVED.exists(), REMEDY
    computed = features()
    with np.load(SAVED) as saved:
        assert computed.keys() == set(saved)
        for name, values in computed.items():
            np.testing.assert_allclose(values, saved[name], rtol=1e-5, atol=2e-4, err_msg=f"{name} changed: {REMEDY}")


@pytest.fixture
def stored_model(tmp_path):
    """Return a function that writes the built-in model of release 0.4.0, optionally with a modified contract."""

    def write(change=lambda _: None):
        contract = json.loads((RELEASED / "9b3cb62/corpus/contract.json").read_bytes())
        change(contract)
        (tmp_path / "contract.json").write_text(json.dumps(contract))
        return shutil.copy(RELEASED / "9b3cb62/builtin.onnx", tmp_path / "model.onnx")

    return write


def test_golden_vector_from_an_older_release_passes_if_its_fix_matches(stored_model):
    """An old golden vector passes if the fix agrees, even when raw outputs differ, and `model check` says so."""
    model = stored_model()
    ran = heimdall(f"model check {model} --contract {model.with_name('contract.json')} --max-batch 1 --json")
    assert (ran.exit_code, "the fixes are compared instead" in ran.stdout) == (0, True), ran.output


def test_new_golden_vector_records_the_features_version(stored_model):
    """A new golden vector stores `FEATURES_VERSION` in its SigMF metadata, where older workers ignore it."""
    model = stored_model()
    succeed(f"model golden {model} {CORPUS}/scene.sigmf-meta -o {model.with_name('new.json')}")
    (vector,) = json.loads(model.with_name("new.json").read_bytes())["golden"]
    assert vector["sigmf"]["global"][VERSION_KEY] == FEATURES_VERSION


def of_this_version(contract):
    """Label a golden vector with the current `FEATURES_VERSION`, and shift its expected fix by 0.05 sigma.

    The shift is too large to be a rounding error.
    """
    expected = contract["golden"][0]["expected"]
    expected["position"][0] += 0.05 * expected["cholesky"][0]
    contract["golden"][0]["sigmf"]["global"][VERSION_KEY] = FEATURES_VERSION


def moved(contract):
    """Shift the golden vector's expected position by at least 1.2 sigma."""
    expected = contract["golden"][0]["expected"]
    expected["position"][0] += 1.2 * expected["cholesky"][0]


def scaled(factor):
    """Return a function that scales the golden vector's expected uncertainty by `factor`."""

    def change(contract):
        expected = contract["golden"][0]["expected"]
        expected["cholesky"] = [factor * value for value in expected["cholesky"]]

    return change


def wrong_column_scale(contract):
    """Change the scale of the contract's arrival time column by 1 %."""
    (graph_input,) = contract["inputs"].values()
    next(column for column in graph_input["columns"] if column["name"] == "arrival_ns")["scale"] *= 1.01


def wrong_shape(contract):
    """Give the wrong shape to a golden vector's expected residuals. The residuals do not affect the fix."""
    contract["golden"][0]["expected"]["residuals"].pop()


@pytest.mark.parametrize("change", [of_this_version, moved, scaled(1.5), scaled(0.6), wrong_column_scale, wrong_shape])
def test_wrong_golden_vector_or_contract_is_rejected(stored_model, change):
    """The relaxed check for older golden vectors still rejects a wrong fix, uncertainty, scale or shape."""
    model, _ = open_model(stored_model(change).parent, SessionOptions())
    with pytest.raises(ModelRejected, match=r"golden\[0\], output"):
        check_golden(model)
