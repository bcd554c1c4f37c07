"""Tests for the automatic signal search, checked through the arrival-time features passed to the model."""

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest

from heimdall.errors.jobs import NonFiniteIq
from heimdall.inference.contract.timing import Timing
from heimdall.inference.features.arrival_columns import TimingJob, measure_arrivals, required_samples
from heimdall.numerics.arrival import recordings
from heimdall.numerics.arrival.fixed_band import correlator
from heimdall.numerics.signal.progress import reporting_progress
from heimdall.simulation.situations import Situation, simulate
from heimdall.wire.transmitter import Transmitter

AUTO = Timing(bands="auto", max_lag_s="auto", max_offset_hz="auto")
FIXED = Timing(bands=[(-5000, 5000)], max_lag_s=6e-4)
RATE_HZ = 48_000.0
THREE = Situation(receivers=3, duration_s=0.25)


def scene(seed=0, **changes):
    """Simulate a scene, and return its job and the true delays in nanoseconds."""
    simulated = simulate(replace(THREE, **changes), np.random.default_rng(seed))
    capture = simulated.capture
    return TimingJob(capture.samples, capture.sample_rate, capture.receivers, capture.center_frequency), (
        simulated.delays_s * 1e9
    )


def measure(job, timing=AUTO, **changes):
    """Measure one job, with some of its fields changed."""
    return measure_arrivals([replace(job, **changes)], timing)[0]


def errors(measured, truth_ns):
    """Return the delay errors of the receivers that detect the signal, in nanoseconds and in units of sigma."""
    heard = measured.columns["arrival_heard"] > 0
    error_ns, sigma_ns = (measured.columns["arrival_ns"] - truth_ns)[heard], measured.columns["arrival_sigma_ns"][heard]
    error_ns -= np.average(error_ns, weights=sigma_ns**-2)
    return error_ns, error_ns / sigma_ns


def assert_right(measured, truth_ns, within_ns=700):
    """Assert that all receivers detect the signal, with errors below `within_ns` and below four sigmas."""
    assert measured.columns["arrival_heard"].all()
    error_ns, in_sigmas = errors(measured, truth_ns)
    assert np.abs(error_ns).max() < within_ns
    assert np.abs(in_sigmas).max() < 4


def heard(measured):
    """Return the number of receivers that detect the signal."""
    return measured.columns["arrival_heard"].sum()


def tone(frequency_hz, samples):
    """Return a complex tone of the same length as `samples`."""
    return np.exp(2j * np.pi * np.multiply.outer(frequency_hz, np.arange(samples.shape[-1])) / RATE_HZ).astype("c8")


def noise(seed, shape, band_hz=RATE_HZ):
    """Return unit-power noise that is limited to a band centred on 0 Hz."""
    white = np.random.default_rng(seed).standard_normal((*shape, 2)) @ [1, 1j]
    limited = np.fft.ifft(np.fft.fft(white) * (np.abs(np.fft.fftfreq(shape[-1], 1 / RATE_HZ)) <= band_hz / 2))
    return (limited / limited.std()).astype("c8")


def with_clock_error(job, row, samples):
    """Return the job with one receiver's clock ahead by `samples`, and its `time_error_ns` set to match."""
    iq, receivers = job.samples.copy(), list(job.receivers)
    iq[row] = np.roll(iq[row], samples)
    receivers[row] = receivers[row].model_copy(update={"time_error_ns": samples / RATE_HZ * 1e9})
    return replace(job, samples=iq, receivers=receivers)


def test_search_finds_the_signal_band_and_frequency_offsets():
    """A signal 12.5 kHz off centre is found, and oscillator offsets at the limit of ±1 ppm are measured."""
    job, truth = scene()
    offsets_hz = np.array([145.0, -145.0, 0.0])
    measured = measure(job, samples=job.samples * tone(12_500 + offsets_hz, job.samples))
    assert_right(measured, truth)
    np.testing.assert_allclose(measured.columns["arrival_offset_hz"], offsets_hz, atol=0.1)
    low, high = measured.signal.band_hz
    assert 4_000 < low < 10_000
    assert 15_000 < high < 21_000
    assert (measured.signal.source, measured.signal.duration_s, measured.found.second_transmitter) == (
        "found",
        0.25,
        False,
    )


@pytest.mark.parametrize("start", [0, 9_000, 22_800])
def test_search_finds_a_short_burst(start):
    """A burst that fills 5 % of the recording is found at the start, in the middle or at the end."""
    job, truth = scene(duration_s=0.5, snr_db=60)
    on = (np.arange(24_000) >= start) & (np.arange(24_000) < start + 1_200)
    measured = measure(job, samples=job.samples * on + 0.005 * noise(1, job.samples.shape))
    assert_right(measured, truth, within_ns=2_500)
    assert measured.signal.start_s == pytest.approx(start / RATE_HZ, abs=0.006)
    assert measured.signal.duration_s == pytest.approx(0.025, abs=0.01)


def test_search_finds_a_burst_that_is_invisible_in_the_average_spectrum():
    """A 10 dB burst that fills 1 % of the recording is found despite a continuous tone at all receivers."""
    job, _ = scene()
    shape = (3, 48_000)
    iq = noise(1, shape) + 3 * tone(-9_000.0, np.empty(shape))
    iq[:, 30_000:30_480] += 1.3 * noise(2, (1, 480), 12_000) * tone(15_000.0, np.empty(480))
    measured = measure(job, samples=0.05 * iq)
    assert_right(measured, np.zeros(3), within_ns=5_000)
    assert measured.signal.duration_s < 0.02


@pytest.mark.parametrize("snr_db", [40, 20, 0])
def test_reported_sigmas_match_the_actual_errors(snr_db):
    """The reported sigmas match the RMS delay error at SNRs from 0 to 40 dB."""
    scenes = [scene(seed, receivers=5, duration_s=0.1, snr_db=snr_db, oscillator_hz=100) for seed in range(12)]
    in_sigmas = np.concatenate([errors(measure(job), truth)[1] for job, truth in scenes])
    assert len(in_sigmas) == 60
    assert 0.7 < np.sqrt(np.mean(in_sigmas**2) * 5 / 4) < 1.3


def test_windows_of_a_stationary_signal_have_similar_sigmas():
    """All windows of a stationary signal get similar delay sigmas.

    Filter roll-off combined with one noisy receiver must not be mistaken for multipath in any window.
    """
    job, _ = scene()
    shape = (3, 8 * 6_000)
    edges = 10 ** (-np.clip(np.abs(np.fft.fftfreq(shape[1], 1 / RATE_HZ)) - 3_800, 0, 700) / 250)
    iq = noise(1, (1, shape[1])) + noise(2, shape) * np.array([[0.05], [0.1], [2.0]])
    iq = (0.05 * np.fft.ifft(np.fft.fft(iq) * edges) + 1e-6 * noise(3, shape)).astype("c8")
    sigmas_ns = np.array([measure(job, samples=part).columns["arrival_sigma_ns"] for part in np.split(iq, 8, axis=1)])
    assert (sigmas_ns.max(axis=0) < 2 * sigmas_ns.min(axis=0)).all()


def test_multipath_increases_the_sigmas():
    """The sigmas account for multipath errors that are many times larger than the errors due to noise."""
    found = [(measure(job), truth) for job, truth in (scene(s, receivers=5, echo_s=(2e-6, 2e-5)) for s in range(8))]
    error_ns, in_sigmas = np.concatenate([errors(*pair) for pair in found], axis=1)
    assert error_ns.std() > 1_000
    assert 0.5 < in_sigmas.std() < 1.3
    assert not any(measured.found.second_transmitter for measured, _ in found)


def test_second_transmitter_is_detected():
    """A second transmitter is detected even with three receivers, where no position residual could reveal it."""
    assert sum(measure(scene(seed, second_transmitter=True)[0]).found.second_transmitter for seed in range(10)) >= 9


def test_two_consecutive_transmitters_give_delays_consistent_with_one_of_them():
    """If two transmitters send in turn, the measured delays match one of them to within three sigmas.

    This holds although their correlation peaks overlap.
    """
    job, truth = scene()
    step_ns = np.array([0.0, 12_000.0, -9_000.0])
    later = np.fft.ifft(
        np.fft.fft(job.samples) * np.exp(-2j * np.pi * np.outer(step_ns, np.fft.fftfreq(12_000, 1e9 / RATE_HZ)))
    )
    measured = measure(job, samples=np.hstack([job.samples[:, :6_000], later[:, 6_000:]]).astype("c8"))
    assert min(np.abs(errors(measured, delays_ns)[1]).max() for delays_ns in (truth, truth + step_ns)) < 3


def _clicks(iq):
    iq[:, 5_000] += 300
    return iq


NO_COMMON_SIGNAL = {
    "noise": lambda iq: iq,
    "silence": lambda iq: 0 * iq,
    "constant": lambda iq: 0 * iq + 1,
    "dc spurs": lambda iq: iq + 100,
    "carriers": lambda iq: iq + 30 * tone(np.array([3_000.0, -11_111.0, 17_000.5]), iq).sum(axis=0),
    "a carrier without noise": lambda iq: 1e-4 * iq + 100 * tone(np.array([3_000.0, 3_010.0, 2_950.0]), iq),
    "a click at the same time": _clicks,
    "narrow filters": lambda iq: noise(7, iq.shape, 2_700) + iq / 10_000,
    "a station each": lambda _: np.vstack([20 * scene(seed)[0].samples[:1] for seed in range(3)]),
}


@pytest.mark.parametrize("name", NO_COMMON_SIGNAL)
def test_nothing_is_detected_without_a_common_signal(name):
    """Spurs, carriers, clicks and filter shapes shared by the receivers are not mistaken for a transmission."""
    job, _ = scene()
    measured = measure(job, samples=0.003 * NO_COMMON_SIGNAL[name](noise(3, job.samples.shape)))
    assert heard(measured) == 0
    assert all(np.isfinite(column).all() for column in measured.columns.values())


@pytest.mark.parametrize(("receivers", "hearing"), [(3, 2), (6, 2), (6, 4)])
def test_result_marks_which_receivers_detect_the_signal(receivers, hearing):
    """Receivers that record only noise have `arrival_heard` set to 0."""
    job, _ = scene(receivers=receivers, hearing=hearing, duration_s=0.1, off_centre=True)
    np.testing.assert_array_equal(measure(job).columns["arrival_heard"], job.samples.std(axis=-1) > 0.02)


@pytest.mark.parametrize("rows", [[0], [0, 1]], ids=["one", "two"])
def test_strong_local_interferer_is_ignored(rows):
    """An interferer 30 dB above the signal on another channel is ignored if fewer than three receivers see it."""
    job, truth = scene()
    iq = job.samples / 30
    iq[rows] += scene(5, snr_db=80)[0].samples[0] * tone(-15_000.0, iq)
    assert_right(measure(job, samples=iq), truth)


def test_in_band_spurs_are_removed():
    """Delays stay correct with a DC spur at every receiver and a tone at one, each 20 dB above the signal."""
    job, truth = scene()
    iq = job.samples * tone(1_500.0, job.samples) + 0.5
    iq[1] += 0.5 * tone(2_345.0, iq)
    assert_right(measure(job, samples=iq), truth)


def test_narrow_signal_is_found_within_a_wider_receiver_passband():
    """The search picks the narrow signal, although the filtered noise resembles a signal twenty times as wide."""
    job, _ = scene()
    shape = (3, 24_000)
    iq = (
        noise(1, shape, 20_000) + noise(2, (1, 24_000), 1_000) * tone(4_000.0, np.empty(shape)) + 1e-3 * noise(3, shape)
    )
    measured = measure(job, samples=0.05 * iq)
    assert_right(measured, np.zeros(3), within_ns=15_000)
    assert 2_000 < measured.signal.band_hz[0] < 4_000 < measured.signal.band_hz[1] < 6_000


def test_full_band_signal_below_the_noise_floor_is_found():
    """Correlation finds a weak wideband signal that is not visible in any spectrum."""
    job, _ = scene()
    iq = 0.4 * noise(1, (1, 12_000)) + noise(2, (3, 12_000))
    assert_right(measure(job, samples=0.05 * iq), np.zeros(3), within_ns=2_000)


def test_slow_chirp_gets_large_sigmas():
    """A single chirp gets large sigmas, because its delay cannot be distinguished from a frequency offset."""
    job, _ = scene()
    chirp = np.exp(1j * np.pi * 40_000 * np.square(np.arange(-6_000, 6_000) / RATE_HZ))
    measured = measure(job, samples=(0.05 * chirp + 0.005 * noise(2, (3, 12_000))).astype("c8"))
    assert measured.columns["arrival_sigma_ns"].mean() > 1e5


def test_specified_band_overrides_the_automatic_search():
    """The search picks the stronger of two transmitters unless the band of the weaker one is specified."""
    job, strong = scene()
    weak = np.array([-1.0, 0.0, 1.0]) * 1e9 / RATE_HZ
    sent = 0.02 * noise(1, (1, 12_000), 8_000)[0] * tone(15_000.0, job.samples)
    job = replace(job, samples=job.samples + np.stack([np.roll(sent, step) for step in (-1, 0, 1)]))
    assert_right(measure(job), strong)
    stated = measure(job, transmitter=Transmitter(band_hz=(10_000, 30_000)))
    assert_right(stated, weak)
    assert (stated.signal.source, stated.signal.band_hz) == ("stated", (10_000, 24_000))


@pytest.mark.parametrize("band_hz", [(-6_000, 6_000), (-500, 500), (10_000, 20_000)])
def test_fixed_bands_of_a_model_override_the_band_specified_in_the_job(band_hz):
    """A model with fixed bands gives the same result with or without a band annotation."""
    job, _ = scene()
    stated = measure(job, FIXED, transmitter=Transmitter(band_hz=band_hz))
    assert stated.signal.source == "contract"
    np.testing.assert_equal(stated.columns, measure(job, FIXED).columns)


@pytest.mark.parametrize("timing", [AUTO, FIXED], ids=["auto", "fixed"])
@pytest.mark.parametrize("samples", [240, -2_400])
def test_recordings_are_aligned_using_the_known_clock_error(timing, samples):
    """Known clock errors of 5 and 50 ms are corrected, although they are far outside the lag search range."""
    job, truth = scene()
    late = with_clock_error(job, 1, samples)
    assert_right(measure(late, timing), truth)
    assert required_samples(timing, RATE_HZ, late.receivers) >= required_samples(timing, RATE_HZ, job.receivers) + 240
    assert heard(measure(with_clock_error(job, 1, 20_000), timing)) == 0


def test_uncertain_clocks_widen_the_lag_search_range():
    """An unknown clock offset of 20 ms is found if the receivers specify a large enough `time_sigma_ns`."""
    job, truth = scene()
    receivers = [rx.model_copy(update={"time_sigma_ns": 1e7}) for rx in job.receivers]
    iq = with_clock_error(job, 2, 960).samples
    assert_right(measure(job, samples=iq, receivers=receivers), truth + np.array([0, 0, 2e7]))


def test_result_is_independent_of_batching_and_signal_level():
    """A job gives the same delays alone, in a batch, or scaled down by 2**24. Huge amplitudes are rejected."""
    jobs = [scene(seed, duration_s=0.1, hearing=(3, 0, 2)[seed % 3], oscillator_hz=40)[0] for seed in range(5)]
    for timing in (AUTO, FIXED, FIXED.model_copy(update={"max_offset_hz": 100, "weighting": "phat"})):
        for job, together in zip(jobs, measure_arrivals(jobs, timing), strict=True):
            np.testing.assert_equal(together.columns, measure(job, timing).columns)
    faint = measure(jobs[0], samples=jobs[0].samples * np.float32(2**-24))
    np.testing.assert_allclose(faint.columns["arrival_ns"], measure(jobs[0]).columns["arrival_ns"], atol=1)
    with pytest.raises(NonFiniteIq, match="full scale"):
        measure(jobs[0], samples=jobs[0].samples * np.float32(1e30))


def test_signals_that_are_fitted_together_do_not_affect_each_other():
    """Each job gives the same bits as alone, whichever receiver is best, and however many passes its fit takes."""
    kinds = [{}, {"echo_s": (2e-6, 2e-5)}, {"second_transmitter": True}, {"snr_db": 0.0}, {"hearing": 4}]
    jobs = [scene(seed, receivers=9, duration_s=0.1, oscillator_hz=40, **kinds[seed % 5])[0] for seed in range(10)]
    jobs.insert(3, replace(jobs[0], samples=jobs[0].samples[:, :16]))
    together = measure_arrivals(jobs, AUTO)
    for job, measured in zip(jobs, together, strict=True):
        alone = measure(job)
        np.testing.assert_equal(measured.columns, alone.columns)
        assert measured.signal == alone.signal
        assert replace(measured.found, arrivals=None) == replace(alone.found, arrivals=None)
    assert {bool(measured.found.second_transmitter) for measured in together} == {False, True}


@pytest.mark.parametrize("timing", [AUTO, FIXED], ids=["auto", "fixed"])
def test_long_recording_is_processed_in_chunks(timing, monkeypatch):
    """Chunked processing is as accurate as processing the whole recording, and its memory use is bounded."""
    job, truth = scene(duration_s=4.0, clock_sigma_ns=0)
    job = with_clock_error(job, 0, 480)
    whole = measure(job, timing)
    for module in (recordings, correlator):
        monkeypatch.setattr(module, "PART_SAMPLES", 1 << 15)
    fractions = []
    tracemalloc.start()
    try:
        with reporting_progress(fractions.append):
            in_parts = measure(job, timing)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert_right(in_parts, truth, within_ns=150)
    np.testing.assert_allclose(in_parts.columns["arrival_sigma_ns"], whole.columns["arrival_sigma_ns"], rtol=0.5)
    assert peak < 0.6 * job.samples.nbytes
    assert len(fractions) > 10
    assert fractions == sorted(fractions)
    assert fractions[-1] == 1
