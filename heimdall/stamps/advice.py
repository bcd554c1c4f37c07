"""Word the diagnosis of timestamps' residuals: what is wrong, and what to do."""

from typing import Final

from heimdall.stamps.resolution import duration
from heimdall.stamps.scatter import Contradiction
from heimdall.stamps.steady import Explanation, SteadyError

_CAUSES: Final = {
    "clock": "the clock of {receiver} is {amount}: correct it, or measure it with `heimdall calibrate`",
    "position": "the position of {receiver} is wrong: check its coordinates",
    "height": "the height is wrong: give the transmitter's height and every receiver's altitude above the ellipsoid",
    "delays": "each receiver has a constant delay: measure the delays with `heimdall calibrate`",
    "positions": "several receivers' positions are wrong: check their unit, and that no names are swapped",
}
_CHECK_ALL: Final = (
    "Check the receivers' positions, their unit and the height, and measure the clocks with `heimdall calibrate`"
)
_FEW_PLACES: Final = (
    "The transmissions come from too few positions to tell the cause. {}. If all of these are right, the cause is "
    "multipath, which the sigma must cover"
)


def advice_on(contradiction: Contradiction, *, by_option: bool) -> str:
    """Return the warning about residuals that do not match the sigma.

    Args:
        by_option: whether the clock sigma came from `--time-sigma`, so that the advice should name that option.
    """
    ratio, count = contradiction.ratio, contradiction.transmissions
    if contradiction.steady:
        return (
            f"the residuals of {count} transmissions are {ratio:,.1f} times their sigma, but they are steady, so a "
            f"larger sigma would only hide the error. {_causes(contradiction.steady)}"
        )
    sigma = duration(contradiction.time_sigma_ns, 2)
    size = f"{ratio:.1f} times too small" if ratio > 1 else f"{1 / ratio:.1f} times too large"
    typed = sigma.replace(" ", "").replace("µ", "u")
    remedy = f"give --time-sigma {typed}" if by_option else "correct the receivers' time_sigma_ns"
    lead = "even without the steady error, " if contradiction.is_remainder else ""
    return (
        f"{lead}the ellipses are {size}: in {count} transmissions with redundant receivers, the timestamps scatter by "
        f"about {sigma}; {remedy}"
    )


def _causes(steady: SteadyError) -> str:
    if steady.has_few_places:
        suspects = {explanation.receiver for explanation in steady.explanations if explanation.receiver}
        check = f"Check the position and the clock of {min(suspects)} first. " if len(suspects) == 1 else ""
        return _FEW_PLACES.format(check + _CHECK_ALL)
    if not steady.explanations:
        return f"No single cause fits. {_CHECK_ALL}"
    first, *others = map(_cause, steady.explanations)
    return ". Or ".join([f"Probably {first}", *others])


def _cause(explanation: Explanation) -> str:
    amount = f"{duration(abs(explanation.late_ns), 2)} {'late' if explanation.late_ns > 0 else 'early'}"
    cause = _CAUSES[explanation.cause].format(receiver=explanation.receiver, amount=amount)
    return f"{cause}. A blocked path has the same effect" if explanation.late_ns > 0 else cause
