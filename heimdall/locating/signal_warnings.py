"""Doubts about the signal in which the times of arrival were measured. Pure."""

from collections.abc import Iterator, Mapping
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.model.measures import SIGNAL

SIGNAL_WARNING_FLAGS: Final = {"two_transmitters": "inconsistent"}
"""The code of each warning, and the flag that is raised with it for clients that know no warnings."""


def signal_warnings(
    row: Mapping[str, NDArray[np.generic]],
    names: Mapping[int, str],  # noqa: ARG001
) -> Iterator[tuple[str, str]]:
    """Code and text of each doubt about a sample of IQ.

    Args:
        row: the sample's measures. Rows that an earlier release has cached lack later ones.
        names: the id of the receiver in each occupied row of the tensors.
    """
    if SIGNAL in row and row[SIGNAL][-1] == 1:
        yield (
            "two_transmitters",
            (
                "the receivers seem to hear more than one transmitter, and the fix may be neither: "
                "state the band of one, or choose another time"
            ),
        )
