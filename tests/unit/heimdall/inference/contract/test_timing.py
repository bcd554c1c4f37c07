"""Tests for a contract's `timing` section, its arrival-time columns and the jobs that it rejects."""

from typing import Any

import numpy as np
import pytest
from pydantic import ValidationError

from heimdall.errors.jobs import JobError, ReceiverMismatch, SampleRateMismatch, TooFewSamples
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.features.receiver_rows import AssignedCapture, ReceiverRows
from heimdall.inference.features.tensors import FeaturePlan
from heimdall.inference.model.admission import Admission
from heimdall.inference.parsing.recording import IqCapture, JobDataset
from heimdall.numerics.arrival.fixed_band.correlator import arrivals
from heimdall.wire.geo import Point, Receiver
from tests.unit.heimdall.numerics.arrival.fixed_band.test_correlator import RATE_HZ, SAMPLES, scene

TIMING: dict[str, Any] = {"bands": [[-6250, 6250]], "max_lag_s": 150e-6}
COLUMNS = (
    "arrival_ns",
    "arrival_sigma_ns",
    "arrival_tilt_ns",
    "arrival_coherence",
    "arrival_offset_hz",
    "arrival_heard",
    "time_sigma_ns",
)


def document(timing: dict[str, Any] | None = TIMING, **changes: Any) -> dict[str, Any]:
    """Return a contract with all arrival-time columns, for up to four receivers at any sample rate."""
    return {
        "receivers": {"set": {"max": 4}},
        **({} if timing is None else {"timing": {**TIMING, **timing}}),
        "inputs": {
            "x": {
                "feature": "receiver_features",
                "dtype": "float64",
                "axes": ["batch", "receiver", "column"],
                "columns": [{"name": name} for name in COLUMNS],
            }
        },
        "position": {"output": "p", "frame": "enu_m", "origin": "centroid", "axes": ["east", "north"]},
        "uncertainty": {"output": "u", "kind": "cholesky"},
        **changes,
    }


def receivers(count: int, **stated: float) -> tuple[Receiver, ...]:
    """Build `count` receivers about a kilometre apart, each with the given extra fields."""
    places = [Point(coordinates=(7.0 + index / 80, 45.0)) for index in range(count)]
    return tuple(Receiver(id=f"r{index}", geolocation=place, **stated) for index, place in enumerate(places))


def recording(count: int = 4, samples: int = SAMPLES, rate: float = RATE_HZ, **stated: float) -> JobDataset:
    """Build a job with `count` receivers and all-zero samples."""
    return JobDataset(
        datatype=None,
        body=(np.zeros((count, samples), np.complex64),),
        channels=count,
        ranges=((0, samples),),
        batch=False,
        sample_rate=rate,
        center_frequency_hz=None,
        capture_time=None,
        receivers=receivers(count, **stated),
    )


def columns(
    contract: ModelContract, iq: np.ndarray, assigned: tuple[int, ...], *named: Receiver
) -> dict[str, np.ndarray]:
    """Compute the arrival-time columns, and return each as an array over receivers, keyed by name."""
    plan = FeaturePlan(contract)
    item = AssignedCapture(IqCapture(iq, RATE_HZ, None, named, clipped=False), ReceiverRows(assigned, (), (45.0, 7.0)))
    tensors = plan.allocate(1, iq.shape[1])
    plan.fill(tensors, 0, item)
    return dict(zip(COLUMNS, tensors["x"][0].T, strict=True))


def test_arrival_columns_contain_the_measurements_of_each_receiver() -> None:
    """Each row has its receiver's clock-corrected times in nanoseconds, and empty rows have the fill value."""
    truth = scene(1, receivers=3)
    named = tuple(
        rx.model_copy(update={"time_error_ns": error, "time_sigma_ns": sigma})
        for rx, error, sigma in zip(receivers(3), (0.0, 3000.0, None), (20.0, None, 50.0), strict=True)
    )
    contract = ModelContract.model_validate(document({"time_sigma_ns": 100}))
    found = columns(contract, truth.iq, (2, -1, 0, 1), *named)
    measured = arrivals(truth.iq[[2, 0, 1]], RATE_HZ, contract.timing.spec, np.array([0, 0, 3e-6]))  # type: ignore[union-attr]
    rows = [0, 2, 3]
    np.testing.assert_allclose(found["arrival_ns"][rows], measured.lag_s * 1e9)
    np.testing.assert_allclose(found["arrival_sigma_ns"][rows], measured.sigma_s * 1e9)
    np.testing.assert_allclose(found["arrival_tilt_ns"][rows], measured.tilt_s * 1e9)
    np.testing.assert_allclose(found["arrival_coherence"][rows], measured.coherence)
    np.testing.assert_allclose(found["arrival_offset_hz"][rows], measured.offset_hz)
    assert found["arrival_heard"].tolist() == [1, 0, 1, 1]
    assert found["time_sigma_ns"].tolist() == [50, 0, 20, 100]


def test_arrival_features_are_bit_identical_in_any_batch() -> None:
    """Two items give the same tensors whether they are processed together or separately."""
    plan = FeaturePlan(ModelContract.model_validate(document({"time_sigma_ns": 100, "max_offset_hz": 60})))
    items = [
        AssignedCapture(
            IqCapture(scene(seed, 3).iq, RATE_HZ, None, receivers(3), clipped=False),
            ReceiverRows((0, 1, 2, -1), (), (45, 7)),
        )
        for seed in range(2)
    ]
    together, alone = plan.allocate(2, SAMPLES), plan.allocate(2, SAMPLES)
    plan.fill(together, 0, *items)
    for row, item in enumerate(items):
        plan.fill(alone, row, item)
    assert (together["x"] == alone["x"]).all()


@pytest.mark.parametrize(
    ("changes", "complaint"),
    [
        ({"timing": None}, "need the section `timing`"),
        ({"timing": {**TIMING, "bands": []}}, "bands"),
        ({"timing": {**TIMING, "bands": [[5, 400], [-400, -5]]}}, "must be in ascending order"),
        ({"timing": {**TIMING, "bands": [[400, 5]]}}, "must be in ascending order"),
        ({"timing": {**TIMING, "max_lag_s": 0}}, "max_lag_s"),
        ({"sample_rate": 8000.0}, "outside the recorded range"),
        ({"sample_rate": 48_000.0, "timing": {**TIMING, "max_offset_hz": 1000}}, "max_offset_hz"),
    ],
)
def test_invalid_timing_section_is_rejected(changes: dict[str, Any], complaint: str) -> None:
    """Parsing a contract with invalid timing settings raises an error that identifies the problem."""
    with pytest.raises(ValidationError, match=complaint):
        ModelContract.model_validate(document() | changes)


@pytest.mark.parametrize(
    ("timing", "job", "error", "complaint"),
    [
        ({}, recording(), ReceiverMismatch, "r0.* states no time_sigma_ns"),
        ({"time_sigma_ns": 100}, recording(samples=153), TooFewSamples, "at least 154"),
        ({"time_sigma_ns": 100}, recording(rate=12_000.0), SampleRateMismatch, "6000"),
    ],
)
def test_job_unsuitable_for_arrival_time_measurement_is_rejected(
    timing: dict[str, Any], job: JobDataset, error: type[JobError], complaint: str
) -> None:
    """A job without a clock sigma, or with too few samples or too low a rate, is rejected from its metadata."""
    small = document(timing, min_samples=1)
    with pytest.raises(error, match=complaint):
        Admission(ModelContract.model_validate(small)).check(job)


def test_clock_sigma_may_come_from_the_job_or_the_contract() -> None:
    """The contract's `time_sigma_ns` applies to receivers that do not specify their own."""
    Admission(ModelContract.model_validate(document())).check(recording(time_sigma_ns=0.0))
    Admission(ModelContract.model_validate(document({"time_sigma_ns": 100}))).check(recording())
