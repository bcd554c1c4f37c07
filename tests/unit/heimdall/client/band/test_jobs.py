"""Tests for detecting emissions in a wideband recording and turning them into jobs."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from bench.accuracy.band.stations import AM, CARRIER, FOUR_FSK, GMSK, LORA, QPSK, Station
from heimdall import CaptureError, Transmitter
from heimdall.client.band import jobs
from heimdall.client.band.jobs import EmissionJobs
from tests.support.bands import ALWAYS, DECOYS, SETTING, busy, scene


def emissions(capture, min_snr_db=5.0, **options):
    """Return the detected emissions in time order. The default SNR threshold excludes IQ images."""
    pieces = EmissionJobs(capture, options, min_snr_db).pieces()
    return [job.emission for piece in pieces for job in piece if job.seen]


def middles_khz(found):
    """Return the centre frequency of each emission, in kHz."""
    return [sum(emission.band_hz) / 2e3 for emission in found]


@pytest.mark.parametrize(("receivers", "decoys"), [(3, []), (5, DECOYS), (16, [])])
def test_spurs_carriers_and_other_decoys_are_not_detected_as_emissions(receivers, decoys):
    """Spurs, bare carriers, filter slopes and signals seen by only two receivers are ignored at any SNR."""
    assert emissions(scene(*decoys, setting=replace(SETTING, receivers=receivers)).capture, None) == []


def test_am_signal_is_detected_but_an_unmodulated_carrier_is_not():
    """An AM signal is detected even though its sidebands fall in the same FFT bins as its carrier."""
    found = emissions(scene(Station("", AM, {30e3: ALWAYS}, 20), Station("", CARRIER, {-9e3: ALWAYS}, 20)).capture)
    assert middles_khz(found) == pytest.approx([30], abs=1)


def test_a_packet_on_the_centre_frequency_is_one_emission():
    """The DC spike does not split a packet in two, and the packet's time span and SNR are measured correctly."""
    (found,) = emissions(scene(Station("", GMSK, {0.0: [(0.3, 0.34)]}, 15)).capture)
    assert found.span_s == pytest.approx((0.3, 0.34), abs=0.004)
    assert found.band_hz[0] < -4e3 < 4e3 < found.band_hz[1]
    assert found.snr_db == pytest.approx(15, abs=3)


def test_consecutive_transmitters_of_equal_strength_are_detected_separately():
    """Two transmitters that send back to back are told apart by their relative signal levels at the receivers."""
    found = emissions(scene(*(Station("", FOUR_FSK, {30e3: [span]}, 20) for span in [(0, 0.4), (0.4, 1)])).capture)
    assert np.ravel([emission.span_s for emission in found]) == pytest.approx([0, 0.4, 0.4, 1], abs=0.008)


def test_weak_signal_adjacent_to_a_strong_signal_is_detected_separately():
    """Adjacent signals are separated even if the spectrum shows only a step between them, not a dip."""
    found = emissions(scene(Station("", GMSK, {20e3: ALWAYS}, 30), Station("", QPSK, {36e3: ALWAYS}, 12)).capture)
    assert sorted(middles_khz(found)) == pytest.approx([20, 36], abs=4)


def test_a_packet_of_chirps_is_one_emission():
    """A LoRa packet is kept whole, because a single chirp cannot distinguish delay from frequency offset."""
    setting = replace(SETTING, rate_hz=600e3, duration_s=0.4)
    (found,) = emissions(scene(Station("", LORA, {-150e3: [(0.1, 0.3)]}, 20), setting=setting).capture)
    assert found.span_s == pytest.approx((0.1, 0.3), abs=0.01)
    assert found.band_hz == pytest.approx((-212.5e3, -87.5e3), abs=20e3)


def test_search_is_limited_to_the_given_band_and_minimum_snr():
    """Emissions outside the requested band or below the SNR threshold do not become jobs."""
    capture = busy().capture
    within = emissions(replace(capture, transmitter=Transmitter(band_hz=(8e3, 45e3))))
    assert middles_khz(within) == pytest.approx([16, 34], abs=1.5)
    assert middles_khz(emissions(capture, 30)) == pytest.approx([-27], abs=1)


def test_chunk_boundaries_neither_lose_nor_duplicate_emissions(monkeypatch):
    """A packet that straddles a chunk boundary stays whole, while a long emission is split at the boundary."""
    packets = [(start_s, start_s + 0.02) for start_s in (0.24, 0.485, 0.745)]
    capture = scene(Station("", GMSK, {30e3: packets}, 20), Station("", FOUR_FSK, {-15e3: ALWAYS}, 20)).capture
    monkeypatch.setattr(jobs, "_PIECE_SAMPLES", 5 * 31_000)
    found = emissions(capture)
    assert np.ravel([emission.span_s for emission in found if emission.band_hz[0] > 0]) == pytest.approx(
        np.ravel(packets), abs=0.004
    )
    spans = np.ravel([emission.span_s for emission in found if emission.band_hz[0] < 0])
    assert spans == pytest.approx([0, 0.25, 0.25, 0.5, 0.5, 0.75, 0.75, 1], abs=0.004)


@pytest.mark.slow
def test_memory_use_does_not_grow_with_recording_length(monkeypatch):
    """Peak memory stays constant because the recording is read in chunks."""
    monkeypatch.setattr(jobs, "_PIECE_SAMPLES", 5 * 61_000)
    peaks = []
    for times in (2, 8):
        capture = replace(busy().capture, samples=busy().capture.body() * times)
        tracemalloc.start()
        emissions(capture)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < 1.2 * peaks[0]


def test_jobs_for_a_long_emission_stay_within_the_sample_limit(monkeypatch):
    """Jobs are truncated to the sample limit, but the reported emissions still cover the full duration."""
    monkeypatch.setattr(jobs, "_JOB_SAMPLES", 20_000)
    capture = scene(Station("", QPSK, {30e3: ALWAYS}, 20)).capture
    (piece,) = EmissionJobs(capture, {}, 5).pieces()
    assert [5 * job.capture.length for job in piece] == pytest.approx([20_000] * 2, rel=0.05)
    assert sum(job.emission.duration_s for job in piece) == pytest.approx(1, abs=0.01)


def test_job_ids_are_deterministic_and_depend_on_the_options():
    """Job ids are reproducible, but change with options such as the confidence level.

    Otherwise workers would return stored results that were computed with other options.
    """
    first, again, other, named = (
        [emission.job_id for emission in emissions(busy().capture, **options)]
        for options in ({}, {}, {"confidence": 0.5}, {"job_id": "x"})
    )
    assert first == again
    assert len({*first, *other}) == 2 * len(first)
    assert named[:2] == ["x-e1", "x-e2"]


def test_exceeding_the_emission_limit_is_reported(monkeypatch):
    """When there are too many emissions, the strongest are kept and a note says so."""
    monkeypatch.setattr(jobs, "_MOST_PER_PIECE", 2)
    search = EmissionJobs(busy().capture, {})
    (piece,) = search.pieces()
    assert [job.emission.snr_db > 20 for job in piece] == [True, True]
    assert "only the 2 strongest were located" in search.notes[0]


def with_nan(capture):
    """Return a copy of the capture with one NaN sample at the second receiver."""
    samples = capture.array().copy()
    samples[1, 5] = np.nan
    return replace(capture, samples=samples)


@pytest.mark.parametrize(
    ("change", "options", "message"),
    [
        (
            lambda capture: replace(capture, samples=capture.array()[:2], receivers=capture.receivers[:2]),
            {},
            "at least 3 receivers",
        ),
        (lambda capture: capture.part(0, 100), {}, "overlap by only 100 samples"),
        (with_nan, {}, "rx2 contain NaN"),
        (lambda capture: capture, {"session_id": "s"}, "a session id labels a single transmitter"),
        (lambda capture: capture, {"min_snr_db": float("nan")}, "number of decibels"),
    ],
)
def test_invalid_capture_or_search_option_is_rejected(change, options, message):
    """Invalid search input raises a `CaptureError` that explains the cause."""
    with pytest.raises(CaptureError, match=message):
        emissions(change(busy().capture), **options)
