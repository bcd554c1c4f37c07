"""Compute a model's input tensors from its contract alone, with the worker's code but without a graph."""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from heimdall.client.in_process.captures import read_job
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.receiver_rows import AssignedCapture
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import rules_of
from heimdall.inference.model.outputs import position_output
from heimdall.inference.parsing.recording import JobDataset, decode_capture, require_declared_datatype
from heimdall.inputs.job.capture import Capture
from heimdall.wire.job import Arrivals
from heimdall.wire.transmitter import Within


class ItemFeatures(NamedTuple):
    """The features of one item to locate.

    Attributes:
        inputs: the graph's inputs by name, in its axis order but without the batch axis.
        origin: the latitude and longitude to which the model's position is relative, or None if it is absolute.
    """

    inputs: Tensors
    origin: tuple[float, float] | None


class FeatureExtractor:
    """Admits jobs and computes their features as a worker does. It can be pickled.

    Raises:
        ModelRejected: the contract's area or features are not valid.
    """

    def __init__(self, contract: ModelContract) -> None:
        self.contract = contract.model_copy(update={"golden": []})  # They would be copied to every process.
        self._plan, self._admission = rules_of(contract)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.contract,)

    def admitted(self, job: Capture | Arrivals, within: Within | None = None) -> JobDataset:
        """Return the dataset that a worker would read from the job's message.

        Raises:
            JobError: the model does not accept the job.
        """
        recording = read_job(job)[0]._replace(within=within)
        self._admission.check(recording)
        return recording

    def item(self, recording: JobDataset, index: int) -> AssignedCapture:
        """Decode one window of an admitted dataset. Raise JobError if its samples are not valid."""
        require_declared_datatype(recording, index)
        return self._plan.item(decode_capture(recording, index, self.contract.level))

    def features(self, recording: JobDataset, index: int) -> ItemFeatures:
        """Compute the features of one window of an admitted dataset. Raise JobError if its samples are not suitable."""
        item = self.item(recording, index)
        tensors = self._plan.allocate(1, item.capture.samples.shape[1])
        self._plan.fill(tensors, 0, item)
        inputs = {
            name: tensor.squeeze(self.contract.inputs[name].axes.index("batch"))
            for name, tensor in self._plan.feed(tensors).items()
        }
        return ItemFeatures(inputs, item.rows.origin)

    def target(self, latitude: float, longitude: float, origin: tuple[float, float] | None) -> NDArray[np.float32]:
        """Return the position output that a perfect model would give for a transmitter at this position."""
        return np.array(position_output(self.contract.position, latitude, longitude, origin), np.float32)


def stacked(contract: ModelContract, items: list[Tensors]) -> Tensors:
    """Stack the inputs of items with equal shapes into a batch that the graph takes."""
    return {
        name: np.stack([item[name] for item in items], bound.axes.index("batch"))
        for name, bound in contract.inputs.items()
    }
