"""The version of the features protects the cache and golden vectors from a release that computes them differently."""

import json
import shutil

import numpy as np
import pytest

from heimdall.errors import ModelRejected
from heimdall.locating.loading import check_golden, load_model
from heimdall.model.features import FEATURES_VERSION
from heimdall.model.golden import VERSION_KEY
from heimdall.model.session import SessionOptions
from tests.promises.answers import CORPUS, heimdall, succeed
from tests.promises.features import SAVED, features
from tests.promises.record import RELEASED
from tests.support.children import children_in_process  # noqa: F401
from tests.support.kernels import using

REMEDY = "raise FEATURES_VERSION, then run `python -m tests.promises.features`"


def test_features_change_only_with_their_version():
    """The tolerance allows for the rounding of other processors and library versions."""
    assert SAVED.exists(), REMEDY
    with using("numpy"):  # It defines the result.
        computed = features()
    with np.load(SAVED) as saved:
        assert computed.keys() == set(saved)
        for name, values in computed.items():
            np.testing.assert_allclose(values, saved[name], rtol=1e-5, atol=2e-4, err_msg=f"{name} changed: {REMEDY}")


@pytest.fixture
def stored_model(tmp_path):
    """Writes the solver of 0.4.0 with its golden vector of a recording, after a change of the contract."""

    def write(change=lambda _: None):
        contract = json.loads((RELEASED / "9b3cb62/corpus/contract.json").read_bytes())
        change(contract)
        (tmp_path / "contract.json").write_text(json.dumps(contract))
        return shutil.copy(RELEASED / "9b3cb62/builtin.onnx", tmp_path / "model.onnx")

    return write


def test_a_vector_of_an_earlier_release_is_judged_by_its_fix(stored_model):
    """It misses its tolerances, and `model check` says why it passes."""
    model = stored_model()
    ran = heimdall(f"model check {model} --contract {model.with_name('contract.json')} --max-batch 1 --json")
    assert (ran.exit_code, "judged by its fix" in ran.stdout) == (0, True), ran.output


def test_a_new_vector_records_the_version(stored_model):
    """In its metadata, where earlier workers accept unknown fields."""
    model = stored_model()
    succeed(f"model golden {model} {CORPUS}/scene.sigmf-meta -o {model.with_name('new.json')}")
    (vector,) = json.loads(model.with_name("new.json").read_bytes())["golden"]
    assert vector["sigmf"]["global"][VERSION_KEY] == FEATURES_VERSION


@pytest.mark.slow
@pytest.mark.parametrize(("maker", "worker"), [("numpy", "portable"), ("avx2", "numpy")])
def test_workers_with_other_kernels_accept_a_new_vector(stored_model, maker, worker):
    """The residuals differ by more than their tolerance, but the fix is the same."""
    path = stored_model()
    with using(maker):
        succeed(f"model golden {path} {CORPUS}/scene.sigmf-meta -o {path.with_name('new.json')}")
    with using(worker):
        ran = heimdall(f"model check {path} --contract {path.with_name('new.json')} --max-batch 1 --json")
    assert ran.exit_code == 0, ran.output


def of_this_version(contract):
    """Then the fix may differ only by rounding, which does not explain a twentieth of a sigma."""
    expected = contract["golden"][0]["expected"]
    expected["position"][0] += 0.05 * expected["cholesky"][0]
    contract["golden"][0]["sigmf"]["global"][VERSION_KEY] = FEATURES_VERSION


def moved(contract):
    """By at least 1.2 sigma."""
    expected = contract["golden"][0]["expected"]
    expected["position"][0] += 1.2 * expected["cholesky"][0]


def scaled(factor):
    """Another uncertainty."""

    def change(contract):
        expected = contract["golden"][0]["expected"]
        expected["cholesky"] = [factor * value for value in expected["cholesky"]]

    return change


def wrong_column_scale(contract):
    """The arrival times are 1 % too large."""
    (graph_input,) = contract["inputs"].values()
    next(column for column in graph_input["columns"] if column["name"] == "arrival_ns")["scale"] *= 1.01


def wrong_shape(contract):
    """Of an output that is no part of the fix."""
    contract["golden"][0]["expected"]["residuals"].pop()


@pytest.mark.parametrize("change", [of_this_version, moved, scaled(1.5), scaled(0.6), wrong_column_scale, wrong_shape])
def test_a_wrong_model_or_contract_is_still_refused(stored_model, change):
    """Another version of the features explains none of these."""
    model, _ = load_model(stored_model(change), SessionOptions())
    with pytest.raises(ModelRejected, match=r"golden\[0\], output"):
        check_golden(model)
