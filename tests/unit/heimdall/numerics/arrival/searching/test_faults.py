"""Regression tests for signals and recording faults that used to give wrong delays with small sigmas."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest

from heimdall.numerics.arrival import recordings
from heimdall.numerics.arrival.searching import comparison, search
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.signal.parallel import mapping_parts
from heimdall.simulation import accidents, waveforms
from tests.unit.heimdall.numerics.arrival.searching.test_search import (
    RATE_HZ,
    assert_right,
    errors,
    measure,
    noise,
    scene,
    tone,
    with_clock_error,
)

HOPPING = {"waveform": waveforms.hopping, "sample_rate_hz": 250e3, "duration_s": 0.128, "frequency_hz": 60e6}
FT8 = {"waveform": waveforms.ft8, "sample_rate_hz": 2400, "duration_s": 13.5, "frequency_hz": 3.5e6, "oscillator_hz": 1}
LORA = {"waveform": waveforms.lora, "sample_rate_hz": 250e3, "frequency_hz": 868e6, "oscillator_hz": 100}


def wander(samples, rng):
    """Add a random phase walk of about one radian to each receiver's samples, in place."""
    samples *= np.exp(1j * rng.standard_normal(samples.shape).cumsum(axis=-1) / np.sqrt(samples.shape[-1]))


@pytest.mark.parametrize(
    ("signal", "within_ns"),
    [(HOPPING, 5), (HOPPING | {"accident": wander}, 150), (FT8, 15_000), (LORA | {"duration_s": 0.128}, 15)],
    ids=["hopping", "hopping with wandering oscillators", "FT8", "LoRa"],
)
def test_delays_are_accurate_for_hopping_fsk_and_chirp_signals(signal, within_ns):
    """With stable oscillators, delay errors stay below about five times the Cramér-Rao bound of the whole band."""
    for job, truth in (scene(seed, **signal) for seed in range(4)):
        assert_right(measure(job), truth, within_ns)


def test_continuous_interferer_among_frequency_hops_is_excluded():
    """A continuous signal from another position does not bias the delays of a frequency hopper."""
    job, truth = scene(**HOPPING)
    station = 0.006 * noise(1, (1, 32_000), 1_500)[0] * tone(1_200.0, job.samples)
    assert_right(measure(job, samples=job.samples + [np.roll(station, lag) for lag in (0, 20, 45)]), truth, 10)


@pytest.mark.parametrize(
    "signal",
    [
        LORA | {"duration_s": 0.06},
        {"waveform": waveforms.radar, "sample_rate_hz": 1e6, "duration_s": 0.01, "snr_db": 35},
    ],
    ids=["LoRa preamble", "radar"],
)
def test_periodic_signal_is_flagged_as_ambiguous(signal):
    """The sigmas of a periodic signal are large enough to cover its secondary correlation peaks."""
    job, truth = scene(**signal)
    measured = measure(job)
    assert Fault.AMBIGUOUS in measured.found.faults.values()
    assert np.abs(errors(measured, truth)[1]).max() < 3


@pytest.mark.parametrize(("at", "lost"), [(2_000, 3), (6_000, 1), (10_000, 10)])
def test_only_the_signal_before_lost_samples_is_used(at, lost):
    """If samples were lost, only the part of the recording before the loss is used, even if it is the shorter part.

    The recording's timestamp is valid only for that part.
    """
    job, truth = scene()
    job.samples[1, at:] = np.roll(job.samples[1, at:], -lost)
    measured = measure(job)
    assert_right(measured, truth, within_ns=1_500)
    assert (measured.found.jump.row, round(measured.found.jump.samples)) == (1, -lost)
    assert not measured.found.second_transmitter
    assert measured.found.jump.at_s == pytest.approx(at / RATE_HZ, abs=0.05)


def bursts(job, starts):
    """Return the job's samples, gated into bursts of 1,500 samples that begin at `starts`, plus noise."""
    on = np.isin(np.arange(job.samples.shape[-1]), np.add.outer(starts, np.arange(1_500)))
    return job.samples * on + 0.005 * noise(1, job.samples.shape)


def test_all_bursts_of_a_transmitter_are_used():
    """Four widely spaced bursts give about half the sigma of a single burst."""
    job, truth = scene(duration_s=1, snr_db=60)
    single, four = (measure(job, samples=bursts(job, starts)) for starts in ([0], [0, 15_000, 30_000, 46_500]))
    assert_right(four, truth, within_ns=1_500)
    assert four.signal.duration_s == 1
    assert four.columns["arrival_sigma_ns"].mean() < 0.7 * single.columns["arrival_sigma_ns"].mean()


def test_burst_at_the_end_of_the_recording_is_found_despite_a_spur():
    """An in-band spur does not make the silence before a burst look like signal."""
    job, _ = scene(receivers=7)
    iq = noise(1, (7, 96_000)) + 8
    iq[:, -4_800:] += 10 * noise(2, (1, 4_800), 9_000)
    measured = measure(job, samples=0.005 * iq)
    assert_right(measured, np.zeros(7))
    assert measured.signal.start_s == pytest.approx(1.9, abs=0.02)


def test_later_burst_from_another_transmitter_is_excluded():
    """Of two well-separated bursts from different transmitters, only the first and longer one is measured."""
    (job, truth), (other, _) = (scene(seed, duration_s=1, snr_db=60) for seed in (0, 1))
    measured = measure(job, samples=bursts(job, [0, 1_500]) + bursts(other, [40_000]))
    assert_right(measured, truth, within_ns=2_000)
    assert measured.signal.duration_s < 0.1
    assert not measured.found.second_transmitter


def test_duplicated_channel_is_detected_despite_different_clock_errors():
    """Two receivers with identical samples are both flagged and get very large sigmas."""
    job = with_clock_error(scene()[0], 0, 5)
    job.samples[2] = job.samples[0]
    measured = measure(job)
    assert measured.found.faults == {0: Fault.IDENTICAL, 2: Fault.IDENTICAL}
    assert (measured.columns["arrival_sigma_ns"][[0, 2]] > 1e5).all()


@pytest.mark.parametrize("levels", [3, 20, 30_000])
def test_coarsely_quantised_samples_are_not_flagged_as_clipped(levels):
    """Quantised FM is not mistaken for clipping, although many of its samples lie at the peak amplitude."""
    job, _ = scene(snr_db=60)
    rounded = np.rint(job.samples.view(np.float32) * (levels / 0.05)).view(np.complex64) / 32_768
    assert not any(Fault.CLIPPED in fault for fault in measure(job, samples=rounded).found.faults.values())


@pytest.mark.parametrize("off_centre", [False, True])
def test_receiver_with_swapped_i_and_q_is_excluded(off_centre):
    """Swapped I and Q are detected even at the centre frequency, where FM correlates weakly with its mirror image."""
    job, truth = scene(receivers=4, off_centre=off_centre, accident=accidents.swap_iq)
    measured = measure(job)
    (swapped,) = np.flatnonzero(measured.columns["arrival_heard"] == 0)
    assert Fault.MIRRORED in measured.found.faults[swapped]
    assert np.abs(errors(measured, truth)[0]).max() < 700


def test_signal_search_is_shortened_per_window_if_a_batch_job_has_many_windows(monkeypatch):
    """The search of each window is cut short when a job has many windows.

    Each of the 32 receivers records three unrelated signals, so no candidate correlates and the search never ends
    early.
    """
    job, _ = scene(receivers=32, duration_s=0.03, frequency_hz=900e6)
    shape = job.samples.shape
    own = sum(noise(k, shape, 5_000) * tone(15_000.0 * (k - 1), job.samples) for k in range(3))
    job = replace(job, samples=0.05 * own + 0.001 * noise(3, shape))
    cells, detect = [], comparison.detect

    def counting_detect(correlations):
        cells.extend(each.ambiguity.cells for each in correlations)
        return detect(correlations)

    for module in (comparison, search):
        monkeypatch.setattr(module, "detect", counting_detect)
    assert not measure(job).found.faults
    alone = sum(cells)
    assert measure(job, windows=100).found.faults[0] == Fault.NOT_SEARCHED
    assert sum(cells) - alone < min(alone / 2, 500_000)


def test_threads_do_not_change_the_result(monkeypatch):
    """Processing the chunks of a recording in a thread pool gives the same result as processing them serially."""
    job, _ = scene(duration_s=4)
    monkeypatch.setattr(recordings, "PART_SAMPLES", 1 << 16)
    mapped = []

    def recording_map(*arguments):
        mapped.append(arguments)
        return pool.map(*arguments)

    with ThreadPoolExecutor(3) as pool, mapping_parts(recording_map):
        threaded = measure(job)
    assert len(mapped) == 2
    np.testing.assert_equal(threaded.columns, measure(job).columns)
