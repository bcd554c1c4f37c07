"""The search on signals and accidents that once gave wrong delays with small sigmas."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import numpy as np
import pytest

from heimdall.dsp.arrival import recordings
from heimdall.dsp.arrival.searching.ambiguity import Ambiguity
from heimdall.dsp.arrival.searching.faults import Fault
from heimdall.dsp.parallel import mapping_parts
from heimdall.simulation import accidents, waveforms
from tests.unit.dsp.test_arrival_search import (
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
    """Each oscillator's phase makes a random walk of one radian."""
    samples *= np.exp(1j * rng.standard_normal(samples.shape).cumsum(axis=-1) / np.sqrt(samples.shape[-1]))


@pytest.mark.parametrize(
    ("signal", "within_ns"),
    [(HOPPING, 5), (HOPPING | {"accident": wander}, 150), (FT8, 15_000), (LORA | {"duration_s": 0.128}, 15)],
    ids=["hopping", "hopping with wandering oscillators", "FT8", "LoRa"],
)
def test_a_signal_whose_frequency_moves_has_small_errors_within_its_sigmas(signal, within_ns):
    """The limits for steady oscillators are about five times the Cramér-Rao bound of the whole band."""
    for job, truth in (scene(seed, **signal) for seed in range(4)):
        assert_right(measure(job), truth, within_ns)


def test_a_steady_station_among_the_hops_is_left_out():
    """It comes from elsewhere, so its phases would contradict the hops'."""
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
def test_a_signal_that_repeats_is_ambiguous(signal):
    """Its sigmas reach to the other peaks."""
    job, truth = scene(**signal)
    measured = measure(job)
    assert Fault.AMBIGUOUS in measured.faults.values()
    assert np.abs(errors(measured, truth)[1]).max() < 3


@pytest.mark.parametrize(("at", "lost"), [(2_000, 3), (6_000, 1), (10_000, 10)])
def test_only_the_signal_before_lost_samples_is_used(at, lost):
    """The time stamp belongs to the first sample, so the earlier side is right even if it is the shorter."""
    job, truth = scene()
    job.samples[1, at:] = np.roll(job.samples[1, at:], -lost)
    measured = measure(job)
    assert_right(measured, truth, within_ns=1_500)
    assert (measured.jump.row, round(measured.jump.samples), measured.second_transmitter) == (1, -lost, False)
    assert measured.jump.at_s == pytest.approx(at / RATE_HZ, abs=0.05)


def bursts(job, starts):
    """The job's samples, with the transmitter on for 1,500 samples from each start."""
    on = np.isin(np.arange(job.samples.shape[-1]), np.add.outer(starts, np.arange(1_500)))
    return job.samples * on + 0.005 * noise(1, job.samples.shape)


def test_all_bursts_of_a_transmitter_are_used():
    """They are too far apart to count as one. Four halve the sigma."""
    job, truth = scene(duration_s=1, snr_db=60)
    one, four = (measure(job, samples=bursts(job, starts)) for starts in ([0], [0, 15_000, 30_000, 46_500]))
    assert_right(four, truth, within_ns=1_500)
    assert four.signal.duration_s == 1
    assert four.columns["arrival_sigma_ns"].mean() < 0.7 * one.columns["arrival_sigma_ns"].mean()


def test_a_burst_at_the_very_end_is_found_beside_a_spur():
    """The spur lies within its band, and must not make the pause before it look like signal."""
    job, _ = scene(receivers=7)
    iq = noise(1, (7, 96_000)) + 8
    iq[:, -4_800:] += 10 * noise(2, (1, 4_800), 9_000)
    measured = measure(job, samples=0.005 * iq)
    assert_right(measured, np.zeros(7))
    assert measured.signal.start_s == pytest.approx(1.9, abs=0.02)


def test_the_burst_of_another_transmitter_is_not_used():
    """It comes long after the first, which is longer."""
    (job, truth), (other, _) = (scene(seed, duration_s=1, snr_db=60) for seed in (0, 1))
    measured = measure(job, samples=bursts(job, [0, 1_500]) + bursts(other, [40_000]))
    assert_right(measured, truth, within_ns=2_000)
    assert measured.signal.duration_s < 0.1
    assert not measured.second_transmitter


def test_a_copy_is_noticed_whatever_clock_errors_are_stated():
    """Neither of the two can be trusted."""
    job = with_clock_error(scene()[0], 0, 5)
    job.samples[2] = job.samples[0]
    measured = measure(job)
    assert measured.faults == {0: Fault.IDENTICAL, 2: Fault.IDENTICAL}
    assert (measured.columns["arrival_sigma_ns"][[0, 2]] > 1e5).all()


@pytest.mark.parametrize("levels", [3, 20, 30_000])
def test_coarse_samples_are_not_taken_for_clipped(levels):
    """FM has many values at its amplitude."""
    job, _ = scene(snr_db=60)
    rounded = np.rint(job.samples.view(np.float32) * (levels / 0.05)).view(np.complex64) / 32_768
    assert not any(Fault.CLIPPED in fault for fault in measure(job, samples=rounded).faults.values())


@pytest.mark.parametrize("off_centre", [False, True])
def test_a_receiver_with_swapped_i_and_q_is_left_out(off_centre):
    """At the centre frequency, FM correlates a little with its mirror image."""
    job, truth = scene(receivers=4, off_centre=off_centre, accident=accidents.swap_iq)
    measured = measure(job)
    (swapped,) = np.flatnonzero(measured.columns["arrival_heard"] == 0)
    assert Fault.MIRRORED in measured.faults[swapped]
    assert np.abs(errors(measured, truth)[0]).max() < 700


def test_the_windows_of_a_job_share_a_budget(monkeypatch):
    """Each of 32 receivers has three signals of its own, so that every test fails."""
    job, _ = scene(receivers=32, duration_s=0.03, frequency_hz=900e6)
    shape = job.samples.shape
    own = sum(noise(k, shape, 5_000) * tone(15_000.0 * (k - 1), job.samples) for k in range(3))
    job = replace(job, samples=0.05 * own + 0.001 * noise(3, shape))
    cells, detect = [], Ambiguity.detect
    monkeypatch.setattr(Ambiguity, "detect", lambda self, *given: cells.append(self.cells) or detect(self, *given))
    assert not measure(job).faults
    alone = sum(cells)
    assert measure(job, windows=100).faults[0] == Fault.NOT_SEARCHED
    assert sum(cells) - alone < min(alone / 2, 500_000)


def test_threads_do_not_change_the_result(monkeypatch):
    """Parts are made small here."""
    job, _ = scene(duration_s=4)
    monkeypatch.setattr(recordings, "PART_SAMPLES", 1 << 16)
    mapped = []
    with ThreadPoolExecutor(3) as pool, mapping_parts(lambda *given: mapped.append(given) or pool.map(*given)):
        threaded = measure(job)
    assert len(mapped) == 2
    np.testing.assert_equal(threaded.columns, measure(job).columns)
