"""Tests of the comparison of a recording's two halves, which finds I and Q stored one after the other."""

import numpy as np
import pytest

from heimdall.numerics.signal.layouts import PLANAR_FRAMES, are_planes

SIGNALLING_NAN = 0x7F800001


@pytest.mark.filterwarnings("error")
def test_other_data_that_is_read_as_floats_raises_no_warning():
    """Such data holds signalling NaNs, of which NumPy warns when it widens them."""
    half = np.full(2 * PLANAR_FRAMES, SIGNALLING_NAN, np.uint32).view(np.complex64)
    assert not are_planes(half, half, is_odd=False)
