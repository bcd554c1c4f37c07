"""Crop or pad the last axis to a fixed length, for spectrogram frames and for raw IQ samples."""

from typing import Final, Literal

import numpy as np
import numpy.typing as npt

Place = Literal["start", "centre"]
PadMode = Literal["zeros", "reflect", "edge"]

_NUMPY_MODE: Final[dict[PadMode, Literal["constant", "reflect", "edge"]]] = {
    "zeros": "constant",
    "reflect": "reflect",
    "edge": "edge",
}


def kept(available: int, length: int, place: Place) -> slice:
    """Return the slice that crops `available` elements to `length`, keeping either the start or the centre.

    If a centred crop removes an odd number of elements, the end loses one more than the start. If `available` does not
    exceed `length`, all elements are kept.
    """
    surplus = max(available - length, 0)
    first = surplus // 2 if place == "centre" else 0
    return slice(first, first + min(available, length))


def crop_or_pad[Scalar: np.generic](
    x: npt.NDArray[Scalar], length: int, place: Place, pad_mode: PadMode
) -> npt.NDArray[Scalar]:
    """Crop or pad the last axis to a length.

    `start` keeps the first elements and pads at the end. `centre` crops and pads both ends equally, with an odd element
    at the end. `reflect` mirrors without repeating the border (numpy.pad), as often as needed.

    Args:
        x: any dtype (…, available); at least one element along the last axis unless `pad_mode` is `zeros`.
        length: target length, 1 or more.
        place: where to crop and pad.

    Returns:
        (…, length), same dtype as `x`; a view of `x` if nothing is padded.

    Raises:
        ValueError: `length` is below 1, or there is nothing to reflect or repeat.
    """
    if length < 1:
        raise ValueError(f"length must be 1 or more, not {length}")
    available = x.shape[-1]
    if available >= length:
        return x[..., kept(available, length, place)]
    before = (length - available) // 2 if place == "centre" else 0
    widths = [(0, 0)] * (x.ndim - 1) + [(before, length - available - before)]
    return np.pad(x, widths, mode=_NUMPY_MODE[pad_mode])
