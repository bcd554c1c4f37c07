"""Load and validate a downloaded model version. All calls block, so run them in a thread.

Any of these steps can reject the version:

1. Verify the files' digests.
2. Parse the contract, create the ONNX session, and compare the graph with the contract.
3. Run each golden vector alone.
4. Warm up the batch sizes.
5. Run the golden vectors together in batches.
"""

import hashlib
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heimdall.errors import ModelRejected
from heimdall.inference.features.tensors import FEATURES_VERSION, Tensors
from heimdall.inference.model.files import MODEL_NAME
from heimdall.inference.model.loading import check_golden, load_model
from heimdall.inference.model.model import Model
from heimdall.inference.model.session import SessionOptions
from worker.rollout.load.mixing import check_independence
from worker.rollout.plan import VersionRecord
from worker.rollout.version_files import contract_path, verify
from worker.rollout.versions import ModelVersion
from worker.runtime.child import ChildLimits

_TIMED_RUNS: Final = 8
_TIMING_S: Final = 0.1
"""Time budget for measuring a model's inference speed, so that slow models do not take long to load."""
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
    """

    max_batch_size: int
    require_golden: bool = True
    session: SessionOptions = _ONE_THREAD
    proof: ChildLimits = _LIMITS


def load_version(directory: Path, record: VersionRecord, options: LoadOptions) -> ModelVersion:
    """Load, validate and warm up a model version in this process.

    Args:
        directory: folder that contains `model.onnx` and optionally `contract.json`.
        options: how to load the version. `options.proof` is not used here.

    Raises:
        ModelRejected: a step failed; the message says which, and why.
        OSError: a file cannot be read, which may be no fault of the version.
    """
    digest = verify(directory, record)
    model, contract_bytes = open_model(directory, options.session)
    contract = model.contract
    if options.require_golden and not contract.golden:
        raise ModelRejected(
            "the contract contains no golden vectors, so the model cannot be validated: add some with `heimdall model "
            "golden`"
        )
    feeds = check_golden(model)
    max_batch_size = contract.limited(options.max_batch_size)
    warm_up(model, max_batch_size)
    check_independence(model, feeds, max_batch_size)
    scope = hashlib.sha256(b"\0".join((b"%d" % FEATURES_VERSION, digest.encode(), contract_bytes))).digest()
    return ModelVersion(
        record=record,
        digest=digest,
        model=model,
        cache_scope=scope,
        loaded_ns=time.time_ns(),
    )


def open_model(directory: Path, options: SessionOptions) -> tuple[Model, bytes]:
    """Load the model in a version's folder, without validating it. Returns and raises as `load_model` does."""
    # Named explicitly, because registering has chosen this contract, even if another one is embedded.
    return load_model(directory / MODEL_NAME, options, contract_path(directory))


def batch_buckets(max_batch_size: int) -> list[int]:
    """Return the batch sizes to warm up, which are `max_batch_size` and all smaller powers of two."""
    return sorted({min(1 << power, max_batch_size) for power in range(max_batch_size.bit_length() + 1)})


def warm_up(model: Model, max_batch_size: int) -> None:
    """Run the model on batches of increasing size, then measure the time that a full batch takes.

    The warm-up saves the first jobs from waiting for memory allocation.

    Raises:
        ModelRejected: the graph fails on a batch.
    """
    for size in batch_buckets(max_batch_size):
        tensors = model.plan.allocate(size, model.contract.required_samples)
        try:  # Outputs for empty inputs are meaningless, but must be readable.
            model.read(model.run(tensors), [None] * size)
        except RuntimeError as error:
            raise ModelRejected(f"warm-up with a batch of {size} failed: {error}") from error
        except ValueError as error:
            raise ModelRejected(f"the outputs of a batch of {size} cannot be read: {error}") from error
    model.session.full_batch_s = _fastest_run_s(model, tensors)


def _fastest_run_s(model: Model, tensors: Tensors) -> float:
    """Time several inference calls, and return the shortest duration in seconds.

    A single measurement is unreliable under load, because the call may wait for a core or the GIL.
    """
    durations: list[float] = []
    while len(durations) < _TIMED_RUNS and sum(durations) < _TIMING_S:
        started = time.perf_counter()
        model.run(tensors)
        durations.append(time.perf_counter() - started)
    return min(durations)
