"""Tests of time-of-arrival jobs and of the transmitter options that a job can specify."""

import json

import numpy as np
import pytest

from examples.demo import MODELS
from heimdall.client.in_process.file_model import FileModel
from heimdall.client.local import Locator
from heimdall.errors import LocalizationError
from heimdall.errors.jobs import MalformedMetadata
from heimdall.inference.builtin import BUILTIN
from heimdall.inference.parsing.reading import read_json, read_sigmf
from heimdall.wire.job import Arrivals, JobHeaders
from heimdall.wire.transmitter import Transmitter
from tests.support.networks import NS_PER_M, UNIX_NS, Layout, builtin

LAYOUT = Layout.random(np.random.default_rng(1), 4, 20e3)
EXTENSION = {"name": "heimdall", "version": "1.0.0", "optional": False}


def document(*stamps, **fields):
    """Return a JSON job with one arrival timestamp per receiver."""
    return {
        "receivers": [receiver | {"arrival_ns": at} for receiver, at in zip(LAYOUT.receivers(), stamps, strict=False)]
    } | fields


def sigmf(*edges, frequency=145e6, transmitter=None):
    """Return a 48 kHz recording with one annotation per (lower, upper) pair of frequency edges."""
    described = {"core:datatype": "ci8", "core:sample_rate": 48_000, "core:extensions": [EXTENSION]}
    metadata = {
        "global": described | {"heimdall:transmitter": transmitter},
        "captures": [{"core:frequency": frequency}],
        "annotations": [{"core:freq_lower_edge": low, "core:freq_upper_edge": high} for low, high in edges],
    }
    return read_sigmf(json.dumps(metadata), bytes(8))


@pytest.mark.parametrize(
    ("stamps", "delays"),
    [((UNIX_NS + 1, UNIX_NS + 4, UNIX_NS), (0, 3, -1)), ((10.5, 7, -0.25), (0.5, -3, -10.25))],
)
def test_arrival_timestamps_are_not_rounded(stamps, delays):
    """Unix time in nanoseconds has more digits than a float can hold, and none of them is lost."""
    recording = read_json(json.dumps(document(*stamps, capture_time="2026-01-02T03:04:05Z")).encode())
    assert recording.arrivals.delay_ns == delays
    assert recording.capture_time == "2026-01-02T03:04:05Z"


@pytest.mark.parametrize(
    ("stamp", "cause"),
    [
        (1.7e18, "write it as an integer"),
        (2**64, "write it as an integer"),
        (True, "must be a number"),
        (None, "arrival_ns"),
    ],
)
def test_inexact_or_non_numeric_timestamp_is_rejected(stamp, cause):
    """The error gives the JSON path of the invalid timestamp."""
    with pytest.raises(MalformedMetadata, match=cause) as refusal:
        read_json(json.dumps(document(UNIX_NS, stamp, UNIX_NS)).encode())
    assert refusal.value.errors[0].pointer.startswith("receivers/1/arrival_ns")


def test_clock_error_too_large_for_a_float_is_rejected():
    """A clock offset as large as a Unix timestamp is rejected, because a float would round it to 256 ns steps."""
    job = document(UNIX_NS, 5, UNIX_NS)
    job["receivers"][1]["time_error_ns"] = -UNIX_NS
    with pytest.raises(MalformedMetadata, match="subtract this clock error from arrival_ns"):
        read_json(json.dumps(job).encode())


def test_clock_error_is_subtracted_from_each_timestamp_and_clock_variance_is_added():
    """The clock error is subtracted from each timestamp, and timestamp and clock variances are added."""
    job = document(*(UNIX_NS + round(length * NS_PER_M) for length in LAYOUT.ground_m()))
    job["receivers"][2]["arrival_ns"] += 5_000_000
    job["receivers"][2]["time_error_ns"] = 5e6
    fix = builtin().request(Arrivals(**job))
    assert LAYOUT.error_m(fix) < 0.5
    assert (fix.signal, fix.arrivals[0].coherence) == (None, None)
    noisy = builtin().request(
        Arrivals(receivers=[receiver | {"arrival_sigma_ns": 100} for receiver in job["receivers"]])
    )
    assert noisy.ellipse.semi_major_m == pytest.approx(fix.ellipse.semi_major_m * np.sqrt(2), rel=0.01)


def test_model_that_needs_iq_rejects_arrival_times_with_a_reason():
    """The error uses the existing code `receiver_mismatch`, with the reason `needs_iq`."""
    layout = Layout.random(np.random.default_rng(1), 4, 20e3)
    with pytest.raises(LocalizationError, match="needs IQ for its feature `log_mel`") as refusal:
        Locator(MODELS / "powder.onnx").request(layout.arrivals(layout.ground_m()))
    assert (refusal.value.code, refusal.value.reason) == ("receiver_mismatch", "needs_iq")


@pytest.mark.parametrize(
    ("edges", "frequency", "band"),
    [
        ([(145.010e6, 145.015e6)], 145e6, (10e3, 15e3)),
        ([(10e3, 15e3)], None, (10e3, 15e3)),
        ([(10e3, 15e3)], 145e6, (10e3, 15e3)),
        ([(145.010e6, 145.015e6), (145.012e6, 145.1e6)], 145e6, (10e3, 24e3)),
        ([(145.010e6, 145.015e6), (144.990e6, 144.995e6)], 145e6, None),
        ([(146e6, 147e6), ("low", None), (145.015e6, 145.010e6)], 145e6, None),
    ],
)
def test_sigmf_annotations_determine_the_band(edges, frequency, band):
    """Overlapping annotations give the band. Disjoint or invalid ones leave the choice to the model."""
    assert sigmf(*edges, frequency=frequency).transmitter == (band and Transmitter(band_hz=band))


def test_explicit_band_overrides_annotations():
    """Annotations supply the band only if the transmitter options do not."""
    assert sigmf((1, 2), transmitter={"band_hz": [3, 4]}).transmitter == Transmitter(band_hz=(3, 4))
    assert sigmf((1, 2), transmitter={"height_m": 5}).transmitter == Transmitter(band_hz=(1, 2), height_m=5)


def test_band_outside_the_recording_is_rejected():
    """The error hints that the band is an offset from the centre frequency, not an absolute frequency."""
    capture = LAYOUT.capture(LAYOUT.ground_m(), transmitter=Transmitter(band_hz=(145.001e6, 145.002e6)))
    with pytest.raises(LocalizationError, match="as offsets from the centre frequency"):
        builtin().request(capture)


def test_transmitter_options_are_part_of_the_cache_key():
    """Transmitter options are part of the cache key. A job without them has the same key as in earlier releases."""
    statements = [None, {"height_m": 5}, {"height_m": 6}, {"propagation": "sky"}, {"band_hz": [1, 2]}]
    keys = [sigmf(transmitter=stated).describe() for stated in statements]
    assert len(set(keys)) == len(keys)
    assert keys[0] == b'["ci8",1,48000.0,145000000.0][]'
    assert read_json(b'{"iq_data": [[0, 1]], "transmitter": {"height_m": 5}}').transmitter == Transmitter(height_m=5)


@pytest.mark.parametrize(("origin_ns", "date"), [(1_772_625_600 * 10**9, "2026-03-04T12:00:00.0000"), (0, "")])
def test_workers_result_is_dated_by_timestamps_in_unix_time(origin_ns, date):
    """Those who follow the events can then track by it. The job itself states no time, so it has no age."""
    body = json.dumps(document(*(origin_ns + round(path_m * NS_PER_M) for path_m in LAYOUT.ground_m())))
    (result,) = FileModel(BUILTIN).answer([(Arrivals.model_validate_json(body), "a")], JobHeaders())
    assert ((result["capture_time"] or "")[:24], result["age_ms"]) == (date, None)
