"""Compute model input features for fixed jobs, so that a test can detect when `FEATURES_VERSION` must be raised.

After raising it, save the new features with `python -m tests.promises.features`.
"""

import sys
from pathlib import Path

import numpy as np
import orjson

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.tensors import FEATURES_VERSION, FeaturePlan
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.inference.parsing.recording import decode_capture

FOLDER = Path(__file__).with_name("feature_inputs")
SAVED = FOLDER / f"features-{FEATURES_VERSION}.npz"
KEPT_VALUES = 1000
"""Approximate maximum number of values saved per tensor. Larger tensors are subsampled."""


def features():
    """Return the input tensors of every stored contract and job, keyed by model, job and tensor name.

    Contracts and jobs are stored, so that a change of the shipped models or of the simulator does not affect them.
    """
    stored = orjson.loads((FOLDER / "jobs.json").read_bytes())
    computed = {}
    with np.load(FOLDER / "datasets.npz") as datasets:
        for name, job in stored["jobs"].items():
            if "arrivals" in job:
                dataset = read_json(orjson.dumps(job["arrivals"]))
            else:
                dataset = read_sigmf(orjson.dumps(job["sigmf"]), datasets[name].tobytes())
            for model in job["contracts"]:
                contract = ModelContract.model_validate(stored["contracts"][model])
                for tensor_name, tensor in _tensors(contract, dataset).items():
                    computed[f"{model}, {name}: {tensor_name}"] = tensor.ravel()[:: 1 + tensor.size // KEPT_VALUES]
    return computed


def _tensors(contract, dataset):
    plan = FeaturePlan(contract)
    item = plan.item(decode_capture(dataset, 0, contract.level))
    tensors = plan.allocate(1, item.capture.samples.shape[-1])
    plan.fill(tensors, 0, item)
    return plan.feed(tensors)


if __name__ == "__main__":
    if SAVED.exists():
        sys.exit(f"the features of version {FEATURES_VERSION} are saved already: raise FEATURES_VERSION first")
    np.savez_compressed(SAVED, **features())
    for outdated in set(FOLDER.glob("features-*.npz")) - {SAVED}:
        outdated.unlink()
