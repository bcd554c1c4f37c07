import numpy as np
import pytest

from heimdall.numerics.signal.spectrogram.mel import Filterbank, mel_filterbank

RNG = np.random.default_rng(3)


def triangles(n_mels: int, sides: str, scale: str = "linear") -> np.ndarray:
    """Return triangular filters that cover the whole band at a sample rate of 48 kHz."""
    return mel_filterbank(
        sample_rate_hz=48_000,
        n_fft=1024,
        n_mels=n_mels,
        fmin_hz=0.0 if sides == "one" else -24_000.0,
        fmax_hz=24_000.0,
        scale=scale,
        norm="none",
        sides=sides,
    )


@pytest.mark.parametrize("n_mels", [1, 15, 16, 17, 31, 64])
@pytest.mark.parametrize(("sides", "scale"), [("one", "htk"), ("one", "linear"), ("two", "linear")])
def test_filterbank_output_equals_the_dense_matrix_product(n_mels, sides, scale):
    """The blockwise product is correct for any number of filters, even if the last block is incomplete."""
    weights = triangles(n_mels, sides, scale)
    power = RNG.random((2, 5, weights.shape[1]), np.float32)
    out = np.full((2, 5, n_mels), np.nan, np.float32)
    Filterbank(weights)(power, out)
    want = power.astype(np.float64) @ weights.T.astype(np.float64)
    np.testing.assert_allclose(out, want, rtol=1e-6)


def test_unordered_filters_with_gaps_give_the_correct_output():
    """Filters whose bins are scattered or out of order still match the dense matrix product."""
    weights = RNG.random((40, 200)).astype(np.float32) * (RNG.random((40, 200)) < 0.02)
    weights[:, 100] = 1.0
    power = RNG.random((3, 200), np.float32)
    out = np.empty((3, 40), np.float32)
    Filterbank(weights)(power, out)
    np.testing.assert_allclose(out, power.astype(np.float64) @ weights.T.astype(np.float64), rtol=1e-6)


def test_all_zero_filters_give_zero_output():
    """All-zero filters are supported, since some power scalings make the float32 weights underflow."""
    out = np.full((3, 20), np.nan, np.float32)
    Filterbank(np.zeros((20, 64), np.float32))(RNG.random((3, 64), np.float32), out)
    assert not out.any()


def test_batching_does_not_change_the_filterbank_output():
    """Each of eight signals gives bit-identical output in a batch and on its own."""
    filterbank = Filterbank(triangles(64, "two"))
    power = RNG.random((8, 11, 1024), np.float32)
    together, alone = np.empty((8, 11, 64), np.float32), np.empty((1, 11, 64), np.float32)
    filterbank(power, together)
    for signal in range(8):
        filterbank(power[signal : signal + 1], alone)
        assert alone[0].tobytes() == together[signal].tobytes()
