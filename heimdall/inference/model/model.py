"""A loaded model, with the steps that turn a recording into features, raw outputs and fixes."""

import base64
import binascii
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

import numpy as np
import orjson
from numpy.typing import NDArray
from shapely.errors import ShapelyError

from heimdall.errors import ModelRejected
from heimdall.inference.contract.document import Golden, ModelContract
from heimdall.inference.features.receiver_rows import AssignedCapture
from heimdall.inference.features.tensors import FeaturePlan, Tensors
from heimdall.inference.model.admission import Admission
from heimdall.inference.model.outputs import Estimates, check_components, read_outputs
from heimdall.inference.model.session import OnnxSession
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.inference.parsing.recording import JobDataset, decode_capture, require_declared_datatype

Outputs = dict[str, NDArray[Any]]


@dataclass(frozen=True, eq=False, slots=True)
class Model:
    """A loaded graph with its contract. Stateless and thread-safe.

    Attributes:
        contract: how to feed the graph and how to read it.
        session: runs the graph.
        plan: assigns receivers to rows, and computes the graph's input tensors.
        admission: checks recordings and fixes.
    """

    contract: ModelContract
    session: OnnxSession
    plan: FeaturePlan
    admission: Admission

    @classmethod
    def of(cls, contract: ModelContract, session: OnnxSession) -> Self:
        """Create a model from its contract and its ONNX Runtime session.

        Raises:
            ModelRejected: the contract's area or features are not valid.
        """
        return cls(contract, session, *rules_of(contract))

    def item(self, recording: JobDataset, index: int = 0, *, as_it_is: bool = False) -> AssignedCapture:
        """Decode one window of a recording, and assign its receivers to tensor rows.

        Args:
            as_it_is: give the model even samples that are evidently misread, and receivers that are evidently faulty.

        Raises:
            JobError: its samples are not valid, or the model does not accept its receivers.
        """
        if not as_it_is:
            require_declared_datatype(recording, index)
        may_stream = recording.is_streamed and self._only_times(recording.channels)
        capture = decode_capture(recording, index, self.contract.level, may_stream=may_stream)
        return self.plan.item(capture, as_it_is=as_it_is)

    def _only_times(self, channels: int) -> bool:
        """Return whether the IQ is needed only to measure times of arrival, so that it can be streamed."""
        contract = self.contract
        return contract.needs_arrivals and not contract.needs_iq_for and channels <= contract.capacity

    def features(self, item: AssignedCapture) -> Tensors:
        """Compute the input tensors of one item, in canonical axis order.

        Raises:
            JobError: the samples are not suitable.
        """
        tensors = self.plan.allocate(1, item.capture.samples.shape[1])
        self.plan.fill(tensors, 0, item)
        return tensors

    def run(self, tensors: Tensors) -> Outputs:
        """Run the graph on tensors in canonical axis order. Returns the outputs that the contract reads.

        Raises:
            RuntimeError: the graph failed.
        """
        return self.session.run(self.contract.outputs, self.plan.feed(tensors))

    def check_shapes(self, outputs: Outputs, count: int) -> None:
        """Raise RuntimeError unless the outputs of a run have a position and an uncertainty for each of its items."""
        contract = self.contract
        try:
            last = {name: values[count - 1] for name, values in outputs.items()}
            last[contract.position.output].reshape(2)
            if contract.uncertainty.output is not None:
                check_components(contract, last[contract.uncertainty.output].size)
        except (ValueError, IndexError) as error:
            raise RuntimeError(f"the model failed: {_unreadable(outputs, count, error)}") from error

    def read(self, outputs: Outputs, origins: Sequence[tuple[float, float] | None]) -> Estimates:
        """Read positions and covariances of a batch from the outputs.

        Args:
            origins: origin of relative positions per item: latitude and longitude, degrees.

        Raises:
            ValueError: the outputs have wrong shapes, which the message lists.
        """
        try:
            return read_outputs(self.contract, outputs, origins)
        except (ValueError, IndexError) as error:
            raise ValueError(_unreadable(outputs, len(origins), error)) from error

    def reproduce(self, golden: Golden) -> tuple[Outputs, Tensors, AssignedCapture | None]:
        """Run a golden vector.

        Returns:
            A tuple (outputs, inputs, item). The outputs are those that the vector names, and the inputs are in the
            graph's axis order. If the vector is a job, `item` is the decoded job and the outputs have no batch axis.
            Otherwise `item` is None.

        Raises:
            JobError: the model does not accept its recording.
            ValueError, TypeError, KeyError: its tensors do not match the graph.
            RuntimeError: the graph failed.
        """
        names = tuple(golden.expected)
        if golden.tensors is not None:
            bound = self.contract.inputs  # Already in the graph's axis order.
            feed = {name: np.asarray(golden.tensors[name], dtype=bound[name].dtype) for name in bound}
            return self.session.run(names, feed), feed, None
        recording = golden_recording(golden)
        self.admission.check(recording)
        item = self.item(recording, as_it_is=True)  # A vector tests the graph, also on a job that would be refused.
        feed = self.plan.feed(self.features(item))
        outputs = self.session.run(names, feed)
        return {name: values[0] for name, values in outputs.items()}, feed, item


def golden_recording(golden: Golden) -> JobDataset:
    """Read the job of a golden vector that is not given as tensors.

    Raises:
        JobError, ValueError: it is not a valid job.
    """
    if golden.arrivals is not None:
        return read_json(orjson.dumps(golden.arrivals))
    return read_sigmf(orjson.dumps(golden.sigmf), _body(golden))


def rules_of(contract: ModelContract) -> tuple[FeaturePlan, Admission]:
    """Prepare a contract's feature computation and its checks of jobs.

    Raises:
        ModelRejected: the contract's area or features are not valid.
    """
    try:
        plan = FeaturePlan(contract)
    except ValueError as error:
        raise ModelRejected(f"the contract's features cannot be computed: {error}") from error
    try:
        return plan, Admission(contract)
    except (ShapelyError, ValueError) as error:
        raise ModelRejected(f"the contract's area is not a polygon: {error}") from error


def _body(golden: Golden) -> bytes:
    try:
        return base64.b64decode(golden.body or "", validate=True)
    except binascii.Error as error:
        raise ValueError(f"body is not valid base64: {error}") from error


def _unreadable(outputs: Outputs, count: int, error: Exception) -> str:
    shapes = ", ".join(f"{name} {list(values.shape)}" for name, values in outputs.items())
    return f"the outputs {shapes} cannot be read as a batch of {count} items: {error}"
