"""Tests that compare estimated times of arrival with a float64 reference and with simulated ground truth."""

from dataclasses import dataclass, replace

import numpy as np
import numpy.typing as npt
import pytest

from heimdall.numerics.arrival.estimates import ArrivalEstimates
from heimdall.numerics.arrival.fixed_band.correlator import arrivals
from heimdall.numerics.arrival.fixed_band.reference import SignalToNoise, own_sigma
from heimdall.numerics.arrival.spec import ArrivalSpec
from tests.unit.heimdall.numerics.arrival.fixed_band.reference import lag_and_noise, spectra_in_bands

RATE_HZ = 48_000.0
SAMPLES = 4_096
GUARD = 128
SPEC = ArrivalSpec(bands=((-6_250.0, 6_250.0),), max_lag_s=150e-6)
Floats = npt.NDArray[np.float64]


@dataclass(frozen=True)
class Scene:
    """Simulated recordings (R, N) of one transmission, with each receiver's true delay and frequency offset."""

    iq: npt.NDArray[np.complex64]
    delay_s: Floats
    offset_hz: Floats


def noise(rng: np.random.Generator, *shape: int) -> npt.NDArray[np.complex128]:
    """Return circular complex Gaussian noise of unit power."""
    return (rng.standard_normal(shape) + 1j * rng.standard_normal(shape)) * np.sqrt(0.5)


def scene(
    seed: int,
    receivers: int = 6,
    snr_db: float | list[float] = 20.0,
    *,
    offset_hz: float = 0.0,
    spread_s: float = 60e-6,
    delay_s: Floats | None = None,
) -> Scene:
    """Simulate a 12.5 kHz wide noise signal, received with different delays, phases, gains and frequency offsets."""
    rng = np.random.default_rng(seed)
    n = SAMPLES + 2 * GUARD
    frequency_hz = np.fft.fftfreq(n, 1 / RATE_HZ)
    sent = np.fft.fft(noise(rng, n)) * (np.abs(frequency_hz) <= 6_250)
    sent /= np.sqrt(np.mean(np.abs(np.fft.ifft(sent)) ** 2))
    delays = rng.uniform(-spread_s, spread_s, receivers) if delay_s is None else delay_s
    offsets = rng.uniform(-offset_hz / 2, offset_hz / 2, receivers)
    heard = np.fft.ifft(sent * np.exp(-2j * np.pi * (frequency_hz + 433e6) * delays[:, None]))[:, GUARD:-GUARD]
    heard = heard * np.exp(2j * np.pi * offsets[:, None] * np.arange(SAMPLES) / RATE_HZ)
    levels = 10 ** (rng.uniform(-60, 0, (receivers, 1)) / 20)
    amplitude = 10 ** (np.broadcast_to(np.asarray(snr_db, float), receivers)[:, None] / 20)
    iq = (amplitude * heard + noise(rng, receivers, SAMPLES)) * levels
    return Scene(iq.astype(np.complex64), delays, offsets)


def errors_s(found: ArrivalEstimates, truth: Scene) -> Floats:
    """Return the lag errors of the receivers that detect the signal, relative to their mean."""
    heard = found.heard > 0
    return found.lag_s[heard] - (truth.delay_s[heard] - truth.delay_s[heard].mean())


@pytest.mark.parametrize("weighting", ["none", "phat"])
@pytest.mark.parametrize("window", ["hann", "tukey", "boxcar"])
@pytest.mark.parametrize("bands", [((-6_250.0, 6_250.0),), ((-6_000.0, -200.0), (150.0, 5_000.0))])
def test_lags_and_sigmas_match_the_float64_reference(weighting: str, window: str, bands: tuple) -> None:
    """Each lag matches the float64 reference to within 1 % of its sigma.

    This bounds the combined error of three approximations: summed FFT bins, single precision and the grid search.
    """
    spec = replace(SPEC, weighting=weighting, window=window, bands=bands)
    for seed in range(6):
        iq = scene(seed, snr_db=[26, 19, 18, 15, 12, 10]).iq
        found = arrivals(iq, RATE_HZ, spec)
        x, frequency_hz = spectra_in_bands(iq.astype(complex), RATE_HZ, spec)
        lags, noises = zip(*(lag_and_noise(spectrum, x[0], frequency_hz, spec) for spectrum in x), strict=True)
        lag, covariance = np.array(lags), np.array(noises) @ np.array(noises).T
        least = np.sqrt(np.diagonal(covariance)[1:].min())
        np.testing.assert_allclose(found.lag_s, lag - lag.mean(), atol=0.01 * least)
        np.testing.assert_allclose(found.sigma_s, own_sigma(covariance, np.ones(6, bool), 0, 1.0), rtol=0.01)


@pytest.mark.parametrize("reference", range(4))
def test_per_receiver_sigmas_are_recovered_from_the_lag_covariance(reference: int) -> None:
    """Each receiver's own sigma is recovered, although all lags share the noise of the reference receiver."""
    own_s = np.array([40e-9, 10e-9, 20e-9, 30e-9])
    covariance = np.diag(own_s**2) + own_s[reference] ** 2
    covariance[reference] = covariance[:, reference] = 0.0
    everybody = np.ones(4, bool)
    np.testing.assert_allclose(own_sigma(covariance, everybody, reference, 1.0), own_s)
    assert own_sigma(covariance, np.arange(4) == reference, reference, 1.0)[reference] == 1.0


SNR = SignalToNoise.of(SPEC, SAMPLES, RATE_HZ)


def filtered(iq: npt.NDArray[np.complex64], half_width_hz: float) -> npt.NDArray[np.complex64]:
    """Remove all frequencies beyond ±`half_width_hz`, as a receiver's channel filter would."""
    spectrum = np.fft.fft(iq)
    spectrum[..., np.abs(np.fft.fftfreq(iq.shape[-1], 1 / RATE_HZ)) > half_width_hz] = 0
    return np.fft.ifft(spectrum).astype(np.complex64)


def test_sigma_of_a_filtered_noisy_receiver_is_not_underestimated() -> None:
    """Sigmas stay correct when one receiver is 20 dB noisier but its filter hides the out-of-band noise floor."""
    off, sigmas = [], []
    for seed in range(60):
        truth = scene(seed, receivers=5, snr_db=[35, 35, 15, 35, 35])
        truth.iq[2] = filtered(truth.iq[2], 15_000)
        found = arrivals(truth.iq, RATE_HZ, SPEC)
        lag_s = found.lag_s - truth.delay_s
        off.append(lag_s - np.median(lag_s))
        sigmas.append(found.sigma_s)
    rms, stated = np.sqrt(np.mean(np.square(off), axis=0)), np.median(sigmas, axis=0)
    assert rms[2] > 5 * rms[[0, 1, 3, 4]].max()
    np.testing.assert_allclose(stated[2], rms[2], rtol=0.3)
    assert (stated[[0, 1, 3, 4]] < 0.4 * stated[2]).all()


def test_filtered_receiver_without_signal_does_not_block_detection() -> None:
    """The signal is detected even if the first choice of reference receiver has recorded no signal.

    That receiver is chosen first because its filter gives it a low noise floor.
    """
    truth = scene(1, receivers=5, snr_db=[20, 20, -60, 20, 20])
    truth.iq[2] = filtered(truth.iq[2], 7_000)
    assert SNR.clearest(truth.iq[:, SNR.part])[0] == 2
    found = arrivals(truth.iq, RATE_HZ, SPEC)
    assert found.heard.tolist() == [1, 1, 0, 1, 1]
    assert np.abs(errors_s(found, truth)).max() < 1e-6


def test_receiver_with_the_highest_snr_is_the_reference_regardless_of_gain() -> None:
    """The best receiver is identified at SNRs from 10 to 60 dB, where spectral leakage could mask the noise floor."""
    for seed in range(20):
        order = np.random.default_rng(seed).permutation(6)
        truth = scene(seed, snr_db=list(10.0 * (1 + order)))
        assert np.argmax(SNR(truth.iq[:, SNR.part])) == np.argmax(order)


def test_residual_frequency_offset_does_not_inflate_the_sigmas() -> None:
    """At 40 dB SNR, frequency offsets change the RMS of the reported sigmas by less than 10 %."""
    plain_s, found_s = [], []
    for seed in range(10):
        plain_s.append(arrivals(scene(seed, snr_db=40.0, spread_s=0.0).iq, RATE_HZ, SPEC).sigma_s)
        turned = scene(seed, snr_db=40.0, spread_s=0.0, offset_hz=100.0)
        found_s.append(arrivals(turned.iq, RATE_HZ, replace(SPEC, max_offset_hz=100.0)).sigma_s)
    plain, found = (np.sqrt(np.mean(np.square(sigmas), axis=-1)) for sigmas in (plain_s, found_s))
    np.testing.assert_allclose(found, plain, rtol=0.1)


@pytest.mark.parametrize(("offset_hz", "snr_db"), [(0.0, 5.0), (100.0, 5.0), (0.0, 20.0), (100.0, 30.0)])
def test_lag_errors_are_consistent_with_the_reported_sigmas(offset_hz: float, snr_db: float) -> None:
    """TDOA errors divided by their sigmas have an RMS between 0.9 and 1.2, with no outliers at high SNR."""
    z = []
    for seed in range(60):
        truth = scene(seed, snr_db=snr_db, offset_hz=offset_hz)
        found = arrivals(truth.iq, RATE_HZ, replace(SPEC, max_offset_hz=offset_hz))
        assert found.heard.all()
        off = errors_s(found, truth)
        assert snr_db < 10 or np.abs(off).max() < 5e-6
        z += list(np.diff(off) / np.hypot(found.sigma_s[1:], found.sigma_s[:-1]))
    assert 0.9 < np.sqrt(np.mean(np.square(z))) < 1.2


@pytest.mark.parametrize("between_hz", [-99.0, -37.3, 0.2, 61.0, 99.0])
def test_frequency_offsets_of_either_sign_are_measured_and_corrected(between_hz: float) -> None:
    """A frequency offset within the search limit is measured correctly and does not affect the lags."""
    truth = scene(3, receivers=3)
    turned = truth.iq.astype(complex)
    turned[1] *= np.exp(2j * np.pi * between_hz * np.arange(SAMPLES) / RATE_HZ)
    found = arrivals(turned.astype(np.complex64), RATE_HZ, replace(SPEC, max_offset_hz=100.0))
    assert found.offset_hz[1] - found.offset_hz[0] == pytest.approx(between_hz, abs=0.6)
    assert np.abs(errors_s(found, truth)).max() < 1e-6


def test_uncorrected_frequency_offset_ruins_the_lags() -> None:
    """Without the frequency search, an offset of 61 Hz (five cycles per recording) spoils half the lags or more."""
    wrong = 0
    for seed in range(10):
        truth = scene(seed, receivers=2, delay_s=np.array([0.0, 20e-6]))
        iq = truth.iq * np.exp([[0.0], [1.0]] * (2j * np.pi * 61.0 * np.arange(SAMPLES) / RATE_HZ))
        found = arrivals(iq.astype(np.complex64), RATE_HZ, SPEC)
        wrong += not found.heard.all() or abs(np.diff(found.lag_s)[0] - 20e-6) > 5e-6
    assert wrong >= 5


@pytest.mark.parametrize("delay_ns", [0.0, 137.0, 10_416.7, -33_333.3])
def test_delay_is_measured_with_the_correct_sign_and_sub_sample_accuracy(delay_ns: float) -> None:
    """The delay is measured to within 1 % of the 20.8 µs sample period."""
    truth = scene(1, receivers=2, snr_db=30.0, delay_s=np.array([0.0, delay_ns * 1e-9]))
    found = arrivals(truth.iq, RATE_HZ, SPEC)
    assert np.diff(found.lag_s)[0] == pytest.approx(delay_ns * 1e-9, abs=0.2e-6)


def test_known_timestamp_error_is_subtracted_from_the_lag() -> None:
    """A receiver whose timestamps are 3 µs late gets the correct lag, using true time = timestamp - error."""
    truth = scene(1, receivers=3, snr_db=30.0)
    late = scene(1, receivers=3, snr_db=30.0, delay_s=truth.delay_s + np.array([0.0, 3e-6, 0.0]))
    corrected = arrivals(late.iq, RATE_HZ, SPEC, np.array([0.0, 3e-6, 0.0]))
    assert np.abs(errors_s(corrected, truth)).max() < 0.3e-6
    assert np.abs(errors_s(arrivals(late.iq, RATE_HZ, SPEC), truth)).max() > 1.5e-6


def test_dc_spur_outside_the_selected_bands_does_not_bias_the_lags() -> None:
    """A DC spur 40 dB above the signal biases the lags unless the selected bands exclude it."""
    truth = scene(4, receivers=4, snr_db=20.0)
    level = np.sqrt(np.mean(np.abs(truth.iq) ** 2, axis=-1, keepdims=True))
    iq = (truth.iq + 100 * level).astype(np.complex64)
    cut = arrivals(iq, RATE_HZ, replace(SPEC, bands=((-6_250.0, -50.0), (50.0, 6_250.0))))
    assert cut.heard.all()
    assert np.abs(errors_s(cut, truth)).max() < 1e-6
    whole = arrivals(iq, RATE_HZ, SPEC)
    assert np.abs(errors_s(whole, truth)).max() > 2e-6


def test_receivers_that_record_only_noise_report_no_detection() -> None:
    """A receiver that records only noise reports no detection and is excluded from the mean lag.

    Its lag and spectral tilt are zero, and its sigma has the maximum value.
    """
    truth = scene(5, receivers=5, snr_db=[20, -60, 20, -60, 20])
    found = arrivals(truth.iq, RATE_HZ, SPEC)
    assert found.heard.tolist() == [1, 0, 1, 0, 1]
    assert found.lag_s[[1, 3]].tolist() == [0, 0]
    assert found.sigma_s[[1, 3]].tolist() == [SPEC.max_lag_s] * 2
    assert found.tilt_s[[1, 3]].tolist() == [0, 0]
    assert abs(found.lag_s.sum()) < 1e-15
    assert np.abs(errors_s(found, truth)).max() < 1e-6


def test_false_alarm_rate_on_pure_noise_matches_the_setting() -> None:
    """With `false_alarm=1e-2`, about 1 % of the receivers that record only noise report a detection."""
    heard = sum(
        arrivals(
            noise(np.random.default_rng(seed), 5, SAMPLES).astype("c8"), RATE_HZ, replace(SPEC, false_alarm=1e-2)
        ).heard.sum()
        - 1
        for seed in range(250)
    )
    assert heard / 1000 < 0.02


def test_single_receiver_has_zero_lag() -> None:
    """A lone receiver is its own reference, so its lag is zero and its sigma is the maximum lag."""
    found = arrivals(scene(1, receivers=1).iq, RATE_HZ, SPEC)
    assert found.lag_s.tolist() == [0.0]
    assert found.sigma_s.tolist() == [SPEC.max_lag_s]
    assert found.coherence.tolist() == pytest.approx([1.0])


def test_co_located_receivers_have_equal_lags() -> None:
    """Equal delays give equal lags."""
    truth = scene(2, receivers=3, delay_s=np.array([10e-6, 10e-6, -30e-6]))
    found = arrivals(truth.iq, RATE_HZ, SPEC)
    assert abs(found.lag_s[0] - found.lag_s[1]) < 4 * np.hypot(*found.sigma_s[:2])


def test_all_zero_recording_is_not_detected_and_gives_finite_results() -> None:
    """Results stay finite when one receiver, or every receiver, records only zeros."""
    truth = scene(2, receivers=3)
    truth.iq[1] = 0
    found = arrivals(truth.iq, RATE_HZ, SPEC)
    assert found.heard.tolist() == [1, 0, 1]
    for values in (found.lag_s, found.sigma_s, found.tilt_s, found.coherence, found.offset_hz):
        assert np.isfinite(values).all()
    nothing = arrivals(np.zeros((3, SAMPLES), np.complex64), RATE_HZ, replace(SPEC, max_offset_hz=50.0))
    assert nothing.heard.tolist() == [0, 0, 0]
    assert np.isfinite(nothing.sigma_s).all()


def test_lags_do_not_depend_on_the_signal_level() -> None:
    """Scaling the samples by 1e-9 changes neither the lags nor their sigmas."""
    iq = scene(6).iq
    loud, faint = (arrivals((iq * factor).astype(np.complex64), RATE_HZ, SPEC) for factor in (1.0, 1e-9))
    np.testing.assert_allclose(faint.lag_s, loud.lag_s, atol=1e-11)
    np.testing.assert_allclose(faint.sigma_s, loud.sigma_s, rtol=1e-4)


def test_spectral_tilt_measures_the_lag_error_caused_by_multipath() -> None:
    """The spectral tilt indicates the size of the lag error that multipath causes.

    With reflections of random phase, the tilts have the same RMS as the lag errors. That RMS is far above the reported
    sigma.
    """
    lags, tilts, sigmas = [], [], []
    for seed in range(100):
        rng = np.random.default_rng(seed)
        plain = scene(seed, receivers=5, snr_db=40.0, delay_s=np.zeros(5))
        spectrum = np.fft.fft(plain.iq)
        turn = np.exp(2j * np.pi * rng.uniform(size=(5, 1)))
        echo = 0.4 * turn * np.exp(-2j * np.pi * np.fft.fftfreq(SAMPLES, 1 / RATE_HZ) * 2e-6)
        found = arrivals(np.fft.ifft(spectrum * (1 + echo)).astype(np.complex64), RATE_HZ, SPEC)
        lags += list(found.lag_s)
        tilts += list(found.tilt_s)
        sigmas += list(found.sigma_s)
    assert np.std(lags) > 5 * np.mean(sigmas)
    assert np.std(tilts) == pytest.approx(np.std(lags), rel=0.15)


def test_estimates_are_bitwise_reproducible() -> None:
    """A recording gives bit-identical estimates regardless of what was measured before it."""
    iq = scene(7).iq
    spec = replace(SPEC, max_offset_hz=100.0)
    first = arrivals(iq, RATE_HZ, spec)
    arrivals(scene(8).iq, RATE_HZ, spec)
    second = arrivals(np.concatenate([iq, iq])[6:], RATE_HZ, spec)
    assert all((getattr(first, name) == getattr(second, name)).all() for name in ArrivalEstimates.__slots__)


def test_band_that_contains_no_fft_bin_is_rejected() -> None:
    """A band that falls between two FFT bins raises `ValueError` instead of giving an empty result."""
    with pytest.raises(ValueError, match="no frequency bin"):
        arrivals(scene(1).iq, RATE_HZ, replace(SPEC, bands=((1.0, 2.0),)))


@pytest.mark.parametrize("snr_db", [30.0, -12.0])
def test_widely_separated_bands_give_the_right_peak_or_a_large_sigma(snr_db: float) -> None:
    """Widely separated bands give either the correct lag or a sigma that covers the error.

    Such bands produce several correlation peaks, here 56 µs apart. At high SNR the right peak is chosen. At low SNR the
    sigma is large enough to cover a wrong choice.
    """
    bands, rate, length, errors, sigmas = ((-10e3, -8e3), (8e3, 10e3)), 48e3, 2048, [], []
    frequency_hz = np.fft.fftfreq(length, 1 / rate)
    inside = (abs(frequency_hz) > 8e3) & (abs(frequency_hz) < 10e3)
    for seed in range(20):
        rng = np.random.default_rng(seed)
        delay_s = np.concatenate([[0.0], rng.uniform(-150e-6, 150e-6, 2)])
        sent = np.fft.fft(noise(rng, length)) * inside
        heard = np.fft.ifft(sent * np.exp(-2j * np.pi * frequency_hz * delay_s[:, None]))
        heard = heard / heard.std() + 10 ** (-snr_db / 20) * noise(rng, 3, length)
        found = arrivals(heard.astype(np.complex64), rate, ArrivalSpec(bands=bands, max_lag_s=300e-6))
        errors.append(found.lag_s - delay_s - (found.lag_s - delay_s).mean())
        sigmas.append(found.sigma_s)
    if snr_db > 0:
        assert np.abs(errors).max() < 1e-6
    else:
        assert np.abs(errors).max() > 50e-6
        assert np.abs(np.array(errors) / np.array(sigmas)).max() < 10
