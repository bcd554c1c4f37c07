import numpy as np
import pytest

from tests.golden.regenerate import GOLDEN, SPECS, golden_log_mel


@pytest.mark.parametrize("name", SPECS)
def test_log_mel_matches_the_golden_file(name):
    """The log-mel features of a test signal stay within 1e-4 of the saved values, on which trained models rely."""
    with np.load(GOLDEN) as golden:
        np.testing.assert_allclose(golden_log_mel()[name], golden[name], rtol=0, atol=1e-4)


def test_golden_file_covers_every_log_mel_configuration():
    """The golden file has exactly one spectrogram for each entry of `SPECS`."""
    with np.load(GOLDEN) as golden:
        assert set(golden.files) == set(SPECS)
