"""Tests for the contracts, golden vectors and accuracy of the example models in the repository."""

from pathlib import Path

import numpy as np
import onnxruntime
import pytest

from examples.training.evaluate import MODELS, coverage, locate
from examples.training.features import capture_of
from examples.training.mmse import errors_m
from examples.training.model_file import INPUTS, OUTPUTS, read_contract
from heimdall import Preprocessor
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.model.files import file_digest
from heimdall.simulation.network import NETWORKS, Network
from heimdall.simulation.scenes import fresh_draws, fresh_scenes
from worker.rollout.load.loading import LoadOptions, load_version
from worker.rollout.versions import VersionRecord

pytestmark = pytest.mark.parametrize("network", NETWORKS.values(), ids=NETWORKS.keys())


def model_path(network: Network) -> Path:
    """Return the path of the example model for a receiver network."""
    return MODELS / f"{network.name}.onnx"


def test_contract_lists_the_receivers_of_the_network(network: Network) -> None:
    """The contract is valid, has one slot per receiver, and declares that the training data are simulated."""
    contract = ModelContract.model_validate(read_contract(model_path(network)))
    assert [slot.id for slot in contract.receivers.slots] == [site.id for site in network.sites]
    assert contract.level == "dbm"
    assert (contract.position.origin.latitude, contract.position.origin.longitude) == network.origin
    assert contract.card["data"] == "simulated"
    assert contract.card["evaluation"]["scenes"] == 2_000


def test_model_passes_worker_validation(network: Network, tmp_path: Path) -> None:
    """The model's digest, contract, graph and golden vectors pass the checks that a worker runs on loading."""
    (tmp_path / "model.onnx").write_bytes(model_path(network).read_bytes())
    digest = file_digest(tmp_path / "model.onnx")
    record = VersionRecord(network.name, "1", "production", digest, "", None, 0)
    version = load_version(tmp_path, record, LoadOptions(2))
    assert len(version.model.contract.golden) == 3


def test_model_output_does_not_depend_on_batching(network: Network) -> None:
    """A scene gives the same fix to within a metre alone and in a batch, even with receivers missing."""
    path = model_path(network)
    session = onnxruntime.InferenceSession(path, providers=["CPUExecutionProvider"])
    tensors = Preprocessor(path).batch(map(capture_of, fresh_scenes(network, 6, 3)))
    together = session.run(OUTPUTS, tensors)
    alone = session.run(OUTPUTS, {name: tensors[name][4:5] for name in INPUTS})
    for batched, single in zip(together, alone, strict=True):
        assert np.allclose(batched[4], single[0], atol=1e-3)


@pytest.mark.slow
def test_model_is_accurate_on_newly_simulated_scenes(network: Network) -> None:
    """The median error is close to the theoretical bound, and the ellipses have their nominal coverage."""
    errors = locate(model_path(network), network, 200, 77)
    bound_m = errors_m(network, fresh_draws(network, 200, 77)[0])
    # The limits are wide: with 200 scenes, the standard error is 8 % for the median and 2 % for the coverage.
    assert np.median(errors.distance_m) <= 1.3 * np.median(bound_m)
    assert 0.83 < coverage(errors, 0.9) < 0.97


def test_model_card_declares_simulated_accuracy_and_the_licence(network: Network) -> None:
    """The model card labels its accuracy as simulated, so that it is not mistaken for a field measurement."""
    card = model_path(network).with_suffix(".card.md").read_text("utf-8")
    assert "Accuracy (simulated)" in card
    assert "Apache-2.0" in card
    assert ("alone cannot do better" in card) == (network.name == "northwest")
