"""Find the boxes in time and frequency in which three receivers hear something. Pure."""

from collections.abc import Iterator
from itertools import islice
from typing import Final, NamedTuple

import numpy as np
from scipy import ndimage

from heimdall.band.box import LEAST_PRODUCT, Box, size
from heimdall.band.grow import grown
from heimdall.band.ratios import HEARD, divided, joined
from heimdall.band.spectrogram import Levels, Spectrograms, snr_db, third_highest

USUAL_IMAGE_DB: Final = 25.0
"""Receivers' IQ imbalance mirrors a signal about the centre frequency, at least this much weaker as a rule."""
_FAINT_DB: Final = 3.0
"""A transmitter that is weaker, and lies just where an image is expected, is lost."""
_WIDE_SHARE: Final = 0.25
"""Of the band: a little less than the floor follows, because a box lacks its signal's skirts."""
_PLATEAU: Final = 2.5
"""A floor that is raised by this factor may be a wide signal; receivers' passbands droop by less."""


class Detection(NamedTuple):
    """A box, and each receiver's level in it (R,), in units of the noise."""

    box: Box
    levels: Levels

    @classmethod
    def measured(cls, heard: Spectrograms, box: Box) -> "Detection":
        """Measure a box. A wide one may have raised the floor itself, and is measured over the lower floor."""
        levels = heard.power[:, box.rows, box.bins].mean(axis=(1, 2))
        is_wide = size(box.bins) > _WIDE_SHARE * heard.power.shape[2]
        return cls(box, levels * heard.plateau[:, box.bins].mean(axis=1) if is_wide else levels)

    @property
    def snr_db(self) -> float:
        """At the third best receiver."""
        return snr_db(self.levels)


def detect(heard: Spectrograms, bins: slice, most: int) -> list[Detection]:
    """The emissions within some bins, at most `most`, the strongest first."""
    common = heard.common()
    common[:, : bins.start] = common[:, bins.stop :] = 1
    whole = joined(heard.power, (box.within(bins) for box in islice(grown(heard.power, common), most)))
    boxes = (part for box in whole for part in divided(heard.power, box) if part.product >= LEAST_PRODUCT)
    measured = (Detection.measured(heard, box) for box in boxes)
    found = [one for one in measured if not _is_faint_image(heard, one)]
    return sorted([*found, *_plateaus(heard, bins)], key=lambda one: -one.snr_db)[:most]


def _is_faint_image(heard: Spectrograms, found: Detection) -> bool:
    """Whether it is not worth a job. Stronger images are located, and recognised by their cause's position."""
    (rows, bins), count = found.box, heard.power.shape[2]
    mirrored = Box(rows, slice(count + 1 - bins.stop, count + 1 - bins.start))
    return found.snr_db < _FAINT_DB and Detection.measured(heard, mirrored).snr_db > found.snr_db + USUAL_IMAGE_DB


def _plateaus(heard: Spectrograms, bins: slice) -> Iterator[Detection]:
    """Signals that are so wide and steady that the floor has followed them."""
    raised = np.zeros(heard.plateau.shape[1], bool)
    raised[bins] = third_highest(heard.plateau)[bins] > _PLATEAU
    for (band,) in ndimage.find_objects(ndimage.label(raised)[0]):
        # If narrower signals carry most of the power, the plateau is made of their skirts.
        if third_highest(heard.power[:, :, band].mean(axis=(1, 2))) < HEARD:
            yield Detection(Box(slice(0, heard.power.shape[1]), band), heard.plateau[:, band].mean(axis=1))
