import numpy as np
import pytest

from heimdall.numerics.signal.receiver_features import mean_power, receiver_features

RATE_HZ = 50_000.0


def complex_noise(rng: np.random.Generator, *shape: int) -> np.ndarray:
    """Generate complex noise of unit power, complex128."""
    return (rng.standard_normal(shape) + 1j * rng.standard_normal(shape)) / np.sqrt(2)


@pytest.mark.parametrize("samples", [10_000, 8192, 1001, 7, 1])
def test_features_match_their_defining_formulas(samples):
    """SNR, peak PSD and frequency offset match a direct float64 computation."""
    rng = np.random.default_rng(samples)
    iq = (complex_noise(rng, 4, samples) * [[1], [1e-1], [1e-2], [1e-3]]).astype(np.complex64)
    got = receiver_features(iq, RATE_HZ)
    for r, x in enumerate(iq.astype(np.complex128)):
        power = np.abs(np.fft.fft(x)) ** 2 / samples
        noise = np.median(np.sort(power)[: max(1, int(0.3 * samples))])
        assert got.snr_db[r] == pytest.approx(10 * np.log10(np.mean(np.abs(x) ** 2) / noise), abs=1e-3)
        assert got.psd_dbm_hz[r] == pytest.approx(10 * np.log10(power.max() / RATE_HZ) + 30, abs=1e-4)
        assert got.freq_offset_hz[r] == np.fft.fftfreq(samples, 1 / RATE_HZ)[power.argmax()]


def test_pure_noise_gives_an_snr_of_7_9_db():
    """The SNR formula is biased, so pure noise gives 7.9 dB rather than 0 dB."""
    snr_db = receiver_features(complex_noise(np.random.default_rng(1), 20, 10_000).astype(np.complex64), RATE_HZ).snr_db
    assert snr_db.mean() == pytest.approx(-10 * np.log10(-np.log(0.85)), abs=0.1)


@pytest.mark.parametrize("offset_hz", [12_500.0, -12_500.0, 0.0])
def test_frequency_offset_and_psd_of_a_full_scale_tone_are_correct(offset_hz):
    """A full-scale tone gives the correct signed offset, with all its power in one bin of width fs/N."""
    tone = np.exp(2j * np.pi * offset_hz / RATE_HZ * np.arange(1000)).astype(np.complex64)[None]
    features = receiver_features(tone, RATE_HZ)
    assert features.freq_offset_hz[0] == offset_hz
    assert features.psd_dbm_hz[0] == pytest.approx(10 * np.log10(1000 / RATE_HZ) + 30, abs=1e-4)


def test_silence_has_finite_features():
    """All-zero samples give 0 dB, no offset and a very low density instead of infinities."""
    with np.errstate(all="raise"):
        features = receiver_features(np.zeros((2, 64), np.complex64), RATE_HZ)
    assert features.snr_db.tolist() == [0.0, 0.0]
    assert features.freq_offset_hz.tolist() == [0.0, 0.0]
    assert (features.psd_dbm_hz < -250).all()
    assert np.isfinite(features.psd_dbm_hz).all()


def test_constant_signal_has_finite_features():
    """A signal whose noise floor is exactly zero gets a large but finite SNR."""
    features = receiver_features(np.ones((1, 64), np.complex64), RATE_HZ)
    assert np.isfinite(features.snr_db[0])
    assert features.snr_db[0] > 100


def test_empty_signal_is_rejected():
    """Computing the features of an empty signal raises `ValueError`."""
    with pytest.raises(ValueError, match="at least one sample"):
        receiver_features(np.zeros((2, 0), np.complex64), RATE_HZ)


def test_mean_power_is_computed_per_receiver():
    """`mean_power` returns the mean of |x|² for each receiver."""
    iq = np.array([[3 + 4j, 0], [1, 1j], [0, 0]], np.complex64)
    assert mean_power(iq).tolist() == [12.5, 1.0, 0.0]
