"""Word the diagnosis of timestamps' residuals: what was seen, and what to check."""

from typing import Final

from heimdall.inputs.timestamps.diagnosis.scatter import Contradiction
from heimdall.inputs.timestamps.diagnosis.steady import SteadyResidual
from heimdall.inputs.timestamps.resolution import duration

_MOST_LISTED: Final = 4
_CHANGES: Final = {None: "with no trend", "time": "changing with time", "position": "changing with the fix's position"}
_CHECKS: Final = (
    "One receiver's error can show in the others' residuals. Possible causes: (1) A blocked path: check the line of "
    "sight. Only then is a larger sigma the remedy. (2) A clock or a delay: {clocks}. (3) A position or a height: "
    "check the receivers' coordinates, units and names, and the transmitter's height"
)
_UNCORRECTED: Final = "check the clocks' lock, and measure them with `heimdall calibrate`"
_CORRECTED: Final = "the clocks are already corrected, so check the calibration's age and its reference's position"


def advice_on(contradiction: Contradiction, *, by_option: bool) -> str:
    """Return the warning about residuals that do not match the sigma.

    Args:
        by_option: whether the clock sigma came from `--time-sigma`, so that the advice should name that option.
    """
    ratio, count = contradiction.ratio, contradiction.transmissions
    if steady := contradiction.steady:
        more = f", and at {len(steady) - _MOST_LISTED} more" if len(steady) > _MOST_LISTED else ""
        return (
            f"the residuals of {count} transmissions are {ratio:,.1f} times their sigma, and they are steady at "
            f"{', '.join(map(_described, steady[:_MOST_LISTED]))}{more}. "
        ) + _CHECKS.format(clocks=_CORRECTED if contradiction.is_calibrated else _UNCORRECTED)
    sigma = duration(contradiction.time_sigma_ns, 2)
    size = f"{ratio:.1f} times too small" if ratio > 1 else f"{1 / ratio:.1f} times too large"
    outcome = ", so the ellipses are widened" if ratio > 1 else ", and so are the ellipses"
    typed = sigma.replace(" ", "").replace("µ", "u")
    remedy = f"give --time-sigma {typed}" if by_option else "correct the receivers' time_sigma_ns"
    if ratio > 1:  # With few transmissions or receivers, these errors can look like scatter.
        remedy += ", unless a position, a clock or the height is wrong"
    lead = "even without the steady error, " if contradiction.is_remainder else ""
    return (
        f"{lead}the sigma is {size}{outcome}: in {count} transmissions with redundant receivers, the timestamps "
        f"scatter by about {sigma}; {remedy}"
    )


def _described(steady: SteadyResidual) -> str:
    values = (f"{duration(abs(value_ns), 2)} {'early' if value_ns < 0 else 'late'}" for value_ns in steady.values_ns)
    return f"{steady.receiver} ({' to '.join(values)}, {_CHANGES[steady.changes_with]})"
