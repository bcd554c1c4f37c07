"""Compute a model's inputs for training, with the same code that the worker uses to serve it."""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray
from pydantic import ValidationError

from heimdall.client.local import require_extra
from heimdall.client.options import Circle
from heimdall.client.steps.pipeline import before_transport
from heimdall.client.steps.prepare import Locatable, job_of
from heimdall.errors import CaptureError, LocalizationError
from heimdall.errors.jobs import JobError
from heimdall.inference.parsing.recording import JobDataset
from heimdall.wire.problems import Problem
from heimdall.wire.result import Coordinates
from heimdall.wire.validation import explain


class Preprocessor:
    """Computes a model's input tensors exactly as a worker does, so that training needs no feature code of its own.

    It needs the extra `local`, but no model file, golden vector or server. It is thread-safe, and can be pickled for
    the processes of a PyTorch `DataLoader`.

    Args:
        contract: the [model contract](model-contract.md) as a dict, or the path of its JSON file or of an ONNX model.

    Raises:
        ModelRejected: the contract cannot be read, or is not valid.
        CaptureError: the extra `local` is not installed.

    Examples:
        >>> preprocess = heimdall.Preprocessor("examples/models/torino.onnx")
        >>> capture = heimdall.load("examples/scene.sigmf-meta").capture
        >>> {name: tensor.shape for name, tensor in preprocess(capture).items()}
        {'log_mel': (16, 31, 31), 'receiver_mask': (16,)}
        >>> preprocess.target(capture, latitude=45.11, longitude=7.53).shape
        (2,)
    """

    def __init__(self, contract: Mapping[str, Any] | str | os.PathLike[str]) -> None:
        require_extra("computing features")
        from heimdall.client.in_process.extraction import FeatureExtractor  # noqa: PLC0415 - they need the extra
        from heimdall.inference.model.loading import contract_from, contract_in  # noqa: PLC0415

        parsed = contract_in(Path(contract)) if isinstance(contract, str | os.PathLike) else contract_from(contract)
        self._extractor = FeatureExtractor(parsed)

    def __call__(self, capture: Locatable, *, within: Circle | None = None) -> dict[str, NDArray[Any]]:
        """Return the graph's inputs for one capture by name, without the batch axis, as a dataset's item needs them.

        Args:
            capture: the recording or times of arrival. For a capture with `windows`, use `batch`.
            within: the job's search area, as in `JobOptions`.

        Raises:
            CaptureError: the capture or the search area is not valid.
            LocalizationError: a worker would refuse the job, for example for its sample rate; the error says why.
        """
        with _as_refusal():
            return self._extractor.features(self._single(capture, within), 0).inputs

    def batch(self, captures: Iterable[Locatable], *, within: Circle | None = None) -> dict[str, NDArray[Any]]:
        """Return the graph's inputs with their batch axis, ready for an ONNX session. Errors are as for a call.

        Args:
            captures: recordings or times of arrival. Each gives one item, or one per window if it has `windows`.
            within: the search area of every job, as in `JobOptions`.
        """
        from heimdall.client.in_process.extraction import stacked  # noqa: PLC0415 - it needs the extra

        with _as_refusal():
            recordings = (self._admitted(capture, within) for capture in captures)
            items = [
                self._extractor.features(job, index).inputs for job in recordings for index in range(len(job.ranges))
            ]
        if not items:
            raise CaptureError("a batch needs at least one capture")
        if any(item[name].shape != first.shape for item in items for name, first in items[0].items()):
            raise CaptureError(
                "the spectrograms differ in length: cut the captures to the same length, or set `frames` in the "
                "contract"
            )
        return stacked(self._extractor.contract, items)

    def target(self, capture: Locatable, *, latitude: float, longitude: float) -> NDArray[np.float32]:
        """Convert a true position to the two numbers that the model's position output should give for a capture.

        This applies the frame, origin, axis order, scale and offset of the contract's `position`. Errors are as for a
        call.

        Args:
            capture: the recording or times of arrival. The origin may depend on its receivers.
            latitude: the transmitter's latitude, degrees north.
            longitude: its longitude, degrees east.
        """
        try:
            truth = Coordinates(latitude=float(latitude), longitude=float(longitude))
        except ValidationError as error:
            raise CaptureError(f"the true position is not valid: {explain(error)}") from None
        with _as_refusal():
            origin = self._extractor.item(self._single(capture, None), 0).rows.origin
        return self._extractor.target(truth.latitude, truth.longitude, origin)

    def _single(self, capture: Locatable, within: Circle | None) -> JobDataset:
        recording = self._admitted(capture, within)
        if len(recording.ranges) > 1:
            raise CaptureError(
                "the capture has several windows: use Preprocessor.batch, or select one window with Capture.part"
            )
        return recording

    def _admitted(self, capture: Locatable, within: Circle | None) -> JobDataset:
        (request,) = before_transport([capture], {"within": within})
        return self._extractor.admitted(job_of(request.transmission), request.within)


@contextmanager
def _as_refusal() -> Iterator[None]:
    """Raise a job's error as the exception that a client would get from a worker."""
    try:
        yield
    except JobError as error:
        raise LocalizationError(Problem.model_validate(error.problem(None))) from None
