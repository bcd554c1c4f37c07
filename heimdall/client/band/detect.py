"""Detect emissions: time-frequency boxes in which at least three receivers show a signal."""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

import numpy as np
from scipy import ndimage

from heimdall.client.band.box import LEAST_PRODUCT, Box, size
from heimdall.client.band.grow import grown
from heimdall.client.band.ratios import HEARD, divided, joined
from heimdall.client.band.spectrogram import Levels, Spectrograms, snr_db, third_highest

USUAL_IMAGE_DB: Final = 25.0
"""Typical minimum image rejection of a receiver. IQ imbalance mirrors signals about the centre frequency."""
_FAINT_DB: Final = 3.0
"""SNR below which a detection is discarded if it lies where an IQ image is expected.

A real transmitter that is this weak at such a frequency is therefore missed.
"""
_WIDE_SHARE: Final = 0.25
"""Fraction of the recorded band above which a detection is treated as wideband.

A wideband signal can be mistaken for noise, and so raise the estimated noise floor. That happens only to signals
somewhat wider than this fraction. The threshold is set lower because a detection omits the signal's weak edges, and so
underestimates its width.
"""
_PLATEAU: Final = 2.5
"""Power ratio by which part of the estimated noise floor must be raised to count as a wideband signal.

A smaller rise may be just the shape of the receiver's passband.
"""


class Detection(NamedTuple):
    """A detected time-frequency box, with each receiver's power in it relative to the noise."""

    box: Box
    levels: Levels

    @classmethod
    def measured(cls, heard: Spectrograms, box: Box) -> Detection:
        """Measure each receiver's mean power in a box.

        A wideband signal may have raised the estimated noise floor, so a wide box is measured against a lower floor.
        """
        levels = heard.power[:, box.rows, box.bins].mean(axis=(1, 2))
        is_wide = size(box.bins) > _WIDE_SHARE * heard.power.shape[2]
        return cls(box, levels * heard.plateau[:, box.bins].mean(axis=1) if is_wide else levels)

    @property
    def snr_db(self) -> float:
        """The signal-to-noise ratio at the third strongest receiver."""
        return snr_db(self.levels)


def detect(heard: Spectrograms, bins: slice, most: int) -> list[Detection]:
    """Return up to `most` emissions within the given frequency bins, strongest first."""
    common = heard.common()
    common[:, : bins.start] = common[:, bins.stop :] = 1
    whole = joined(heard.power, (box.within(bins) for box in islice(grown(heard.power, common), most)))
    boxes = (part for box in whole for part in divided(heard.power, box) if part.product >= LEAST_PRODUCT)
    measured = (Detection.measured(heard, box) for box in boxes)
    detections = [detection for detection in measured if not _is_faint_image(heard, detection)]
    return sorted([*detections, *_plateaus(heard, bins)], key=lambda detection: -detection.snr_db)[:most]


def _is_faint_image(heard: Spectrograms, found: Detection) -> bool:
    """Return whether a detection is a faint IQ image of another signal, and so not worth locating.

    Stronger images are located, and are recognised later because they have the position of the original signal.
    """
    (rows, bins), count = found.box, heard.power.shape[2]
    mirrored = Box(rows, slice(count + 1 - bins.stop, count + 1 - bins.start))
    return found.snr_db < _FAINT_DB and Detection.measured(heard, mirrored).snr_db > found.snr_db + USUAL_IMAGE_DB


def _plateaus(heard: Spectrograms, bins: slice) -> Iterator[Detection]:
    """Yield wide, continuous signals that were mistaken for noise, and so appear as plateaus in the noise floor."""
    raised = np.zeros(heard.plateau.shape[1], bool)
    raised[bins] = third_highest(heard.plateau)[bins] > _PLATEAU
    for (band,) in ndimage.find_objects(ndimage.label(raised)[0]):
        # If narrower signals carry most of the power, the plateau is made of their skirts.
        if third_highest(heard.power[:, :, band].mean(axis=(1, 2))) < HEARD:
            yield Detection(Box(slice(0, heard.power.shape[1]), band), heard.plateau[:, band].mean(axis=1))
