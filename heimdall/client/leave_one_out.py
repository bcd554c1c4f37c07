"""Locate a recording again without each of its receivers, to show how much each one influences the fix.

This needs a model in this process. A worker stores and publishes every fix, and learns from it, so these deliberately
worse fixes would reach the map, the trials and the receivers' health.
"""

from collections.abc import Iterator
from dataclasses import replace
from typing import NamedTuple

from heimdall.client.options import JobOptions
from heimdall.client.steps.locate import Here
from heimdall.errors import LocalizationError
from heimdall.inference.model.requirements import rate_faults
from heimdall.inputs.job.capture import Capture
from heimdall.inputs.job.channels import with_channels
from heimdall.inputs.job.transmission import Transmission
from heimdall.wire.geo import receiver_id
from heimdall.wire.problems import Problem
from heimdall.wire.result import LocalizationResult


class LeftOut(NamedTuple):
    """A receiver's id, and the model's fix without that receiver, or the reason why there is none."""

    id: str
    answer: LocalizationResult | Problem


def leave_one_out(model: Here, recording: Transmission, fix: LocalizationResult) -> Iterator[LeftOut]:
    """Yield the answer without each receiver that `fix` has used. Only one copy of the samples is held at a time.

    Args:
        recording: what the model has located as `fix`. It must have at least two channels.
    """
    capture = recording.job
    assert isinstance(capture, Capture), "it has a fix, and is a recording"
    if model.contract.sample_rate and any(rate_faults(model.contract, capture.sample_rate)):
        capture = capture.resampled(model.contract.sample_rate)
    # The fix states the centre of its search area, which would otherwise move with the receivers' centroid.
    options: JobOptions = {"within": fix.within, "confidence": [each.confidence for each in fix.ellipses]}
    used, channels = {receiver.id for receiver in fix.receivers_used}, range(capture.num_channels)
    for channel in channels:
        if (name := receiver_id(capture.receivers, channel)) in used:
            others = with_channels(capture, [other for other in channels if other != channel])
            yield LeftOut(name, _answer(model, replace(recording, job=others), options))


def _answer(model: Here, recording: Transmission, options: JobOptions) -> LocalizationResult | Problem:
    try:
        result = model.result(recording, options)
    except LocalizationError as error:
        return error.problem
    assert isinstance(result, LocalizationResult), "the whole recording has given a single fix too"
    return result
