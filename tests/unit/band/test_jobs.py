"""Which emissions are detected, and the jobs that they become."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from bench.accuracy.band.stations import AM, CARRIER, FOUR_FSK, GMSK, LORA, QPSK, Station
from heimdall import CaptureError, Transmitter
from heimdall.band import jobs
from heimdall.band.jobs import EmissionJobs
from tests.support.bands import ALWAYS, DECOYS, SETTING, busy, scene


def emissions(capture, min_snr_db=5.0, **options):
    """What is detected, in the order of time. The default leaves out IQ images."""
    pieces = EmissionJobs(capture, options, min_snr_db).pieces()
    return [job.emission for piece in pieces for job in piece if job.seen]


def middles_khz(found):
    """The middle of each emission's band."""
    return [sum(one.band_hz) / 2e3 for one in found]


@pytest.mark.parametrize(("receivers", "decoys"), [(3, []), (5, DECOYS), (16, [])])
def test_spurs_carriers_filter_slopes_and_what_two_hear_are_no_emissions(receivers, decoys):
    """Whatever the number of receivers, and down to the weakest level."""
    assert emissions(scene(*decoys, setting=replace(SETTING, receivers=receivers)).capture, None) == []


def test_a_carrier_with_speech_is_an_emission():
    """The sidebands of AM lie within the carrier's own bins."""
    found = emissions(scene(Station("", AM, {30e3: ALWAYS}, 20), Station("", CARRIER, {-9e3: ALWAYS}, 20)).capture)
    assert middles_khz(found) == pytest.approx([30], abs=1)


def test_a_packet_on_the_centre_frequency_is_one_emission():
    """The receivers' DC does not divide it, and its span and level are measured."""
    (found,) = emissions(scene(Station("", GMSK, {0.0: [(0.3, 0.34)]}, 15)).capture)
    assert found.span_s == pytest.approx((0.3, 0.34), abs=0.004)
    assert found.band_hz[0] < -4e3 < 4e3 < found.band_hz[1]
    assert found.snr_db == pytest.approx(15, abs=3)


def test_equally_strong_stations_that_follow_each_other_are_separated():
    """Only the ratios of their levels at the receivers differ."""
    found = emissions(scene(*(Station("", FOUR_FSK, {30e3: [span]}, 20) for span in [(0, 0.4), (0.4, 1)])).capture)
    assert np.ravel([one.span_s for one in found]) == pytest.approx([0, 0.4, 0.4, 1], abs=0.008)


def test_a_weak_station_beside_a_strong_one_has_its_own_band():
    """No valley lies between them, only a shelf."""
    found = emissions(scene(Station("", GMSK, {20e3: ALWAYS}, 30), Station("", QPSK, {36e3: ALWAYS}, 12)).capture)
    assert sorted(middles_khz(found)) == pytest.approx([20, 36], abs=4)


def test_a_packet_of_chirps_is_one_emission():
    """Single chirps would confuse delay with frequency."""
    setting = replace(SETTING, rate_hz=600e3, duration_s=0.4)
    (found,) = emissions(scene(Station("", LORA, {-150e3: [(0.1, 0.3)]}, 20), setting=setting).capture)
    assert found.span_s == pytest.approx((0.1, 0.3), abs=0.01)
    assert found.band_hz == pytest.approx((-212.5e3, -87.5e3), abs=20e3)


def test_a_stated_band_and_a_least_level_limit_the_search():
    """Only what is asked for becomes a job."""
    capture = busy().capture
    within = emissions(replace(capture, transmitter=Transmitter(band_hz=(8e3, 45e3))))
    assert middles_khz(within) == pytest.approx([16, 34], abs=1.5)
    assert middles_khz(emissions(capture, 30)) == pytest.approx([-27], abs=1)


def test_the_borders_of_pieces_lose_and_repeat_nothing(monkeypatch):
    """A packet on a border stays whole, and a long emission is divided there."""
    packets = [(start_s, start_s + 0.02) for start_s in (0.24, 0.485, 0.745)]
    capture = scene(Station("", GMSK, {30e3: packets}, 20), Station("", FOUR_FSK, {-15e3: ALWAYS}, 20)).capture
    monkeypatch.setattr(jobs, "_PIECE_SAMPLES", 5 * 31_000)
    found = emissions(capture)
    assert np.ravel([one.span_s for one in found if one.band_hz[0] > 0]) == pytest.approx(np.ravel(packets), abs=0.004)
    spans = np.ravel([one.span_s for one in found if one.band_hz[0] < 0])
    assert spans == pytest.approx([0, 0.25, 0.25, 0.5, 0.5, 0.75, 0.75, 1], abs=0.004)


@pytest.mark.slow
def test_memory_does_not_grow_with_the_length(monkeypatch):
    """The recording is read a piece at a time."""
    monkeypatch.setattr(jobs, "_PIECE_SAMPLES", 5 * 61_000)
    peaks = []
    for times in (2, 8):
        capture = replace(busy().capture, samples=busy().capture.body() * times)
        tracemalloc.start()
        emissions(capture)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < 1.2 * peaks[0]


def test_a_long_emission_fits_into_messages(monkeypatch):
    """Its jobs are shortened, but its emissions still cover it."""
    monkeypatch.setattr(jobs, "_JOB_SAMPLES", 20_000)
    capture = scene(Station("", QPSK, {30e3: ALWAYS}, 20)).capture
    (piece,) = EmissionJobs(capture, {}, 5).pieces()
    assert [5 * job.capture.length for job in piece] == pytest.approx([20_000] * 2, rel=0.05)
    assert sum(job.emission.duration_s for job in piece) == pytest.approx(1, abs=0.01)


def test_a_repeated_search_repeats_its_job_ids():
    """Other ellipses are other jobs, because the workers' store would answer with the old ones."""
    first, again, other, named = (
        [one.job_id for one in emissions(busy().capture, **options)]
        for options in ({}, {}, {"confidence": 0.5}, {"job_id": "x"})
    )
    assert first == again
    assert len({*first, *other}) == 2 * len(first)
    assert named[:2] == ["x-e1", "x-e2"]


def test_the_limit_of_emissions_is_told(monkeypatch):
    """The strongest are kept."""
    monkeypatch.setattr(jobs, "_MOST_PER_PIECE", 2)
    search = EmissionJobs(busy().capture, {})
    (piece,) = search.pieces()
    assert [job.emission.snr_db > 20 for job in piece] == [True, True]
    assert "only the 2 strongest emissions" in search.notes[0]


def with_nan(capture):
    """One bad sample at the second receiver."""
    samples = capture.array().copy()
    samples[1, 5] = np.nan
    return replace(capture, samples=samples)


@pytest.mark.parametrize(
    ("change", "options", "message"),
    [
        (lambda one: replace(one, samples=one.array()[:2], receivers=one.receivers[:2]), {}, "at least 3 receivers"),
        (lambda one: one.part(0, 100), {}, "100 samples are too few"),
        (with_nan, {}, "rx2 contain NaN"),
        (lambda one: one, {"session_id": "s"}, "a session is one transmitter's"),
        (lambda one: one, {"min_snr_db": float("nan")}, "number of decibels"),
    ],
)
def test_what_cannot_be_searched_is_refused(change, options, message):
    """The error names the cause."""
    with pytest.raises(CaptureError, match=message):
        emissions(change(busy().capture), **options)
