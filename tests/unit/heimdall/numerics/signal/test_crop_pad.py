import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.numerics.signal.crop_pad import crop_or_pad, kept


@pytest.mark.parametrize(
    ("available", "length", "place", "want"),
    [
        (5, 3, "start", [0, 1, 2]),
        (5, 3, "centre", [1, 2, 3]),
        (6, 3, "centre", [1, 2, 3]),
        (3, 3, "centre", [0, 1, 2]),
    ],
)
def test_crop_keeps_the_start_or_the_centre(available, length, place, want):
    """Cropping keeps either the start or the centre of the input.

    When a centred crop removes an odd number of elements, the extra one is removed from the end.
    """
    assert crop_or_pad(np.arange(available), length, place, "zeros").tolist() == want


@pytest.mark.parametrize(
    ("place", "mode", "want"),
    [
        ("start", "zeros", [1, 2, 3, 0, 0, 0]),
        ("centre", "zeros", [0, 1, 2, 3, 0, 0]),
        ("centre", "edge", [1, 1, 2, 3, 3, 3]),
        ("centre", "reflect", [2, 1, 2, 3, 2, 1]),
    ],
)
def test_padding_uses_the_requested_mode(place, mode, want):
    """Padding goes at the end or at both ends. If it cannot be split evenly, the extra element goes at the end."""
    assert crop_or_pad(np.array([1, 2, 3]), 6, place, mode).tolist() == want


@given(
    st.integers(1, 9), st.integers(1, 40), st.sampled_from(["start", "centre"]), st.sampled_from(["reflect", "edge"])
)
def test_output_always_has_the_requested_length(available, length, place, mode):
    """The output has the requested length and the input's dtype, and contains only values from the input."""
    x = np.arange(1, available + 1, dtype=np.complex64).reshape(1, -1)
    fitted = crop_or_pad(x, length, place, mode)
    assert fitted.shape == (1, length)
    assert fitted.dtype == np.complex64
    assert np.isin(fitted, x).all()


@given(st.integers(1, 50), st.integers(1, 50), st.sampled_from(["start", "centre"]))
def test_kept_function_returns_the_slice_that_remains_after_cropping(available, length, place):
    """`kept` selects the elements that survive a crop, or the whole input if it is too short to crop."""
    x = np.arange(available)
    survivors = x[kept(available, length, place)]
    cropped = crop_or_pad(x, length, place, "zeros") if length <= available else x
    np.testing.assert_array_equal(survivors, cropped)


def test_length_below_one_is_rejected():
    """The length must be positive."""
    with pytest.raises(ValueError, match="length"):
        crop_or_pad(np.arange(3), 0, "start", "zeros")
