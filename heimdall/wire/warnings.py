"""Every warning that a fix can carry: its code, its flag, its meaning, and what is done about it.

Many programs read only a fix's position and ellipse, so those must be right by themselves. A warning never mends them.
It explains a repair or a large ellipse, or notes something that leaves the position as it is. Input whose position
would mean nothing is refused instead, with an error from `problems.py`.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final

from heimdall.wire.result import Flag


class WarningCode(StrEnum):
    """The code of a warning. Codes are stable across releases."""

    INCONSISTENT = auto()
    POOR_GEOMETRY = auto()
    UNFAMILIAR = auto()
    SECOND_POSITION = auto()
    RECEIVER_LEFT_OUT = auto()
    CLOCK_OFFSET = auto()
    SKY_WAVE = auto()
    SEVERAL_HOPS = auto()
    GROUND_WAVE_ASSUMED = auto()
    ALTITUDES_ASSUMED = auto()
    HEIGHT_BELOW_RECEIVERS = auto()
    HEIGHT_UNKNOWN = auto()
    POSITION_ROUNDED = auto()
    OUTSIDE_WITHIN = auto()
    WITHIN_IGNORED = auto()
    TRANSMITTER_IGNORED = auto()
    HEADER_IGNORED = auto()
    INPUT_PADDED = auto()
    SAMPLES_UNUSED = auto()
    FILES_CUT = auto()
    TWO_TRANSMITTERS = auto()
    FADING_OR_TWO_TRANSMITTERS = auto()
    AMBIGUOUS_DELAY = auto()
    LOOPED_SIGNAL = auto()
    LOST_SAMPLES = auto()
    IDENTICAL_RECORDINGS = auto()
    IQ_SWAPPED = auto()
    CLIPPED_RECORDING = auto()
    SIGMA_TOO_SMALL = auto()
    STEADY_ERROR = auto()
    STAMP_UNIT = auto()
    PAIRS_DISAGREE = auto()
    START_ROUNDED = auto()
    CLOCK_DRIFT = auto()
    POSITION_OVERRIDDEN = auto()
    ORDER_ASSUMED = auto()
    SOURCE_MOVED = auto()
    UNCONFIRMED = auto()


class Handling(StrEnum):
    """What is done about the doubt that a warning names."""

    REPAIRED = auto()
    """The fix does not rest on the faulty part of the input."""
    COVERED = auto()
    """The ellipse is widened as far as the doubt can move the fix."""
    NOTED = auto()
    """The position and the ellipse stay as they are."""


@dataclass(frozen=True, slots=True)
class WarningRow:
    """The description of one kind of warning.

    Attributes:
        flag: the flag that it sets. One that correct input often causes sets none, as programs drop flagged fixes.
        remedy: what would shrink the ellipse, if the warning's own text does not say.
        by_client: whether Heimdall's client adds it, so that stored outcomes and events lack it.
    """

    flag: Flag | None
    handling: Handling
    meaning: str
    remedy: str | None = None
    by_client: bool = field(default=False, kw_only=True)


Warnings = dict[WarningCode, str]
"""The warnings of one fix, each with its text."""

WIDENED: Final = ". The ellipse is widened for that"
"""The end of a warning whose doubt has widened the ellipse."""

WARNING_TABLE: Final[Mapping[WarningCode, WarningRow]] = {
    WarningCode.INCONSISTENT: WarningRow(
        "inconsistent",
        Handling.COVERED,
        "The receivers disagree. One may be wrong, the sigmas may be too small, or the transmitter may be in the air.",
        "check the receivers' clocks, positions and sigmas, and state the transmitter's height",
    ),
    WarningCode.POOR_GEOMETRY: WarningRow(
        "poor_geometry",
        Handling.COVERED,
        "The receivers do not surround the transmitter, so its range is uncertain.",
        "give a search area (`within`), or add a receiver beyond the transmitter",
    ),
    WarningCode.UNFAMILIAR: WarningRow(
        "unfamiliar",
        Handling.NOTED,
        "The job is outside a trained model's distribution. It is refused if it has no signal, or would mislead.",
    ),
    WarningCode.SECOND_POSITION: WarningRow(
        "poor_geometry",
        Handling.COVERED,
        "The times of arrival also fit `second_position`. The position nearer to the receivers is the fix.",
        "give a search area (`within`), or add a receiver that is not in line with the others",
    ),
    WarningCode.RECEIVER_LEFT_OUT: WarningRow(
        "inconsistent",
        Handling.COVERED,
        "A receiver contradicts the others, and was not used. The ellipse allows for another one being at fault.",
    ),
    WarningCode.CLOCK_OFFSET: WarningRow(
        "inconsistent",
        Handling.COVERED,
        "Times of arrival differ by more than is possible. Unless a receiver was left out, the job is refused.",
    ),
    WarningCode.SKY_WAVE: WarningRow("poor_geometry", Handling.COVERED, "One hop by the ionosphere was assumed."),
    WarningCode.SEVERAL_HOPS: WarningRow(
        "poor_geometry", Handling.COVERED, "A receiver is far enough away for more than one hop."
    ),
    WarningCode.GROUND_WAVE_ASSUMED: WarningRow(
        "unfamiliar", Handling.COVERED, "The signal may be a sky wave, and the job does not say."
    ),
    WarningCode.ALTITUDES_ASSUMED: WarningRow(
        None, Handling.COVERED, "A receiver's altitude was assumed, and that can move the fix."
    ),
    WarningCode.HEIGHT_BELOW_RECEIVERS: WarningRow(
        None, Handling.COVERED, "The stated height seems to be measured from the ground, not from the ellipsoid."
    ),
    WarningCode.HEIGHT_UNKNOWN: WarningRow(
        None,
        Handling.COVERED,
        "No height is stated, but the frequency is aeronautical, or a height fits clearly better.",
    ),
    WarningCode.POSITION_ROUNDED: WarningRow(
        None, Handling.COVERED, "The receivers' coordinates look rounded, and too few receivers agree to refute that."
    ),
    WarningCode.OUTSIDE_WITHIN: WarningRow(
        "inconsistent", Handling.COVERED, "The fix is clearly outside the search area, and is biased towards it."
    ),
    WarningCode.WITHIN_IGNORED: WarningRow("unfamiliar", Handling.NOTED, "The model cannot use the header `within`."),
    WarningCode.TRANSMITTER_IGNORED: WarningRow(
        "unfamiliar",
        Handling.COVERED,
        "The model cannot use the stated height. If it cannot use a stated sky wave or band, the job is refused.",
    ),
    WarningCode.HEADER_IGNORED: WarningRow(
        None, Handling.NOTED, "The header `frame` or `within` has another form than ours, so it is the publisher's own."
    ),
    WarningCode.INPUT_PADDED: WarningRow(
        None, Handling.NOTED, "The job is so short that over half of a model's input is padding."
    ),
    WarningCode.SAMPLES_UNUSED: WarningRow(
        None, Handling.NOTED, "The job is so long that the model uses less than half of it."
    ),
    WarningCode.FILES_CUT: WarningRow(
        None, Handling.NOTED, "A claimed file is short and could not be left out, so the others were cut to its length."
    ),
    WarningCode.TWO_TRANSMITTERS: WarningRow(
        "inconsistent", Handling.COVERED, "The receivers seem to detect more than one transmitter."
    ),
    WarningCode.FADING_OR_TWO_TRANSMITTERS: WarningRow(
        "inconsistent",
        Handling.COVERED,
        "There is a second transmitter or fading, and the recordings do not show which.",
    ),
    WarningCode.AMBIGUOUS_DELAY: WarningRow(
        "poor_geometry", Handling.COVERED, "The signal repeats or sweeps, so its correlation has several peaks."
    ),
    WarningCode.LOOPED_SIGNAL: WarningRow(
        None,
        Handling.NOTED,
        "The signal repeats, and was measured from its spectral lines. With only three receivers, the job is refused.",
    ),
    WarningCode.LOST_SAMPLES: WarningRow(
        "inconsistent", Handling.REPAIRED, "One receiver's delay jumps. Only the signal before the jump was used."
    ),
    WarningCode.IDENTICAL_RECORDINGS: WarningRow(
        "inconsistent", Handling.REPAIRED, "Two receivers have the same samples. The fix rests on the others."
    ),
    WarningCode.IQ_SWAPPED: WarningRow(
        "inconsistent",
        Handling.REPAIRED,
        "A receiver's spectrum is mirrored, so it was not used. A looped BPSK code can seem so by mistake.",
    ),
    WarningCode.CLIPPED_RECORDING: WarningRow(
        "clipped", Handling.NOTED, "A receiver's samples are clipped, even if below full scale."
    ),
    WarningCode.SIGMA_TOO_SMALL: WarningRow(
        "inconsistent",
        Handling.COVERED,
        "A table's timestamps scatter more than their sigma says. It sets its flag from three times the sigma.",
        by_client=True,
    ),
    WarningCode.STEADY_ERROR: WarningRow(
        "inconsistent",
        Handling.COVERED,
        "A receiver of a table is steadily early or late. It sets its flag from three times the sigma.",
        by_client=True,
    ),
    WarningCode.STAMP_UNIT: WarningRow(
        "inconsistent", Handling.COVERED, "A table's timestamps may be in another unit than it says.", by_client=True
    ),
    WarningCode.PAIRS_DISAGREE: WarningRow(
        "inconsistent", Handling.COVERED, "A table's time differences do not add up.", by_client=True
    ),
    WarningCode.START_ROUNDED: WarningRow(None, Handling.COVERED, "The recordings' start times look rounded."),
    WarningCode.CLOCK_DRIFT: WarningRow(
        None, Handling.COVERED, "The sample clocks can have drifted apart since their timestamps."
    ),
    WarningCode.POSITION_OVERRIDDEN: WarningRow(
        None,
        Handling.NOTED,
        "The receiver table gives another position than a recording or an uplink. The table was used.",
        by_client=True,
    ),
    WarningCode.ORDER_ASSUMED: WarningRow(
        None,
        Handling.NOTED,
        "Files without a receiver's name were taken in the table's order. That may explain `inconsistent`.",
        by_client=True,
    ),
    WarningCode.SOURCE_MOVED: WarningRow(
        None, Handling.REPAIRED, "A stationary source has moved, so pooling has restarted.", by_client=True
    ),
    WarningCode.UNCONFIRMED: WarningRow(
        None, Handling.NOTED, "A transmitter of a band search may be a by-product of another.", by_client=True
    ),
}


def flags_of(codes: Iterable[WarningCode]) -> list[Flag]:
    """Return the flags that these warnings set, each once."""
    return list(dict.fromkeys(flag for code in codes if (flag := WARNING_TABLE[code].flag)))
