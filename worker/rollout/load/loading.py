"""Load and validate a downloaded model version. All calls block, so run them in a thread.

Any of these steps can reject the version:

1. Verify the files' digests.
2. Parse the contract, create the ONNX session, and compare the graph with the contract.
3. Run each golden vector alone.
4. Warm up the batch sizes, as far as that is cheap.
5. Run the golden vectors together in batches, also of the sizes that were not warmed up.
"""

import hashlib
import math
import time
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from heimdall.errors import ModelRejected
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall.inference.model.files import MODEL_NAME
from heimdall.inference.model.loading import check_golden, load_model
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import Packing, SessionOptions
from worker.rollout.load.mixing import check_independence
from worker.rollout.load.warm_up import COSTLY_S, warm_up
from worker.rollout.plan import VersionRecord
from worker.rollout.version_files import contract_path, verify
from worker.rollout.versions import ModelVersion
from worker.runtime.child import ChildLimits

_ONE_THREAD: Final = SessionOptions()
_LIMITS: Final = ChildLimits(cpu_s=120.0, data_bytes=4 * 1024**3)


@dataclass(frozen=True, slots=True)
class LoadOptions:
    """Options for validating, loading and running model versions.

    Attributes:
        max_batch_size: the largest batch that the worker will run.
        require_golden: whether to reject a contract without golden vectors.
        session: ONNX Runtime's execution providers and thread count.
        proof: resource limits of the child process that validates a version.
        state_dir: the folder whose versions outlive their loading, so that packing them pays.
    """

    max_batch_size: int
    require_golden: bool = True
    session: SessionOptions = _ONE_THREAD
    proof: ChildLimits = _LIMITS
    state_dir: Path | None = None


def load_version(directory: Path, record: VersionRecord, options: LoadOptions) -> ModelVersion:
    """Load, validate and warm up a model version in this process.

    Args:
        directory: the version's folder; see `worker.rollout.version_files`.
        options: how to load the version. `options.proof` is not used here.

    Raises:
        ModelRejected: a step failed; the message says which, and why.
        OSError: a file cannot be read, which may be no fault of the version.
    """
    digest = verify(directory, record)
    model, contract = open_model(directory, options.session)
    validate(model, options.max_batch_size, require_golden=options.require_golden)
    return version_of(record, digest, model, contract)


def open_model(directory: Path, options: SessionOptions, packed: Path | None = None) -> tuple[Model, bytes]:
    """Load the model in a version's folder, without validating it. Returns and raises as `load_model` does.

    Args:
        packed: a packed graph to load in place of the version's own.
    """
    if packed is not None:
        options = replace(options, packing=Packing.SAVED)
    # Named explicitly, because registering has chosen this contract, even if another one is embedded.
    return load_model(packed or directory / MODEL_NAME, options, contract_path(directory))


def validate(model: Model, max_batch_size: int, *, require_golden: bool = True) -> None:
    """Check a model on its golden vectors and on all batch sizes, and measure the time of a full batch.

    Raises:
        ModelRejected: a check failed; the message says which, and why.
    """
    if require_golden and not model.contract.golden:
        raise ModelRejected(
            "the contract contains no golden vectors, so the model cannot be validated: add some with `heimdall model "
            "golden`"
        )
    max_batch_size = model.contract.limited(max_batch_size)
    try:
        feeds = check_golden(model)
        left_out = warm_up(model, max_batch_size, COSTLY_S if feeds else math.inf)
        full_batch_s = check_independence(model, feeds, max_batch_size, left_out)
    except ModelRejected as error:
        if error.__cause__ is None and (advice := model.session.rounding_advice):  # It has run, with other results.
            raise ModelRejected(f"{error.reason}. {advice}") from None
        raise
    if left_out:
        model.session.full_batch_s = full_batch_s


def version_of(record: VersionRecord, digest: str, model: Model, contract: bytes) -> ModelVersion:
    """Return a loaded and validated model as a version that can serve."""
    measures = " ".join(model.plan.measures).encode()  # They are cached too, and another release may keep fewer.
    scope = hashlib.sha256(b"\0".join((b"%d" % FEATURES_VERSION, measures, digest.encode(), contract))).digest()
    return ModelVersion(record=record, digest=digest, model=model, cache_scope=scope, loaded_ns=time.time_ns())
