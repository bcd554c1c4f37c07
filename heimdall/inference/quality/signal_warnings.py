"""Warnings about the recorded signal, such as clipping, lost samples or a second transmitter."""

from collections.abc import Iterator
from typing import Final

from heimdall.inference.quality.evidence import Evidence
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.arrival.searching.measurement.fading import Company
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.warnings import WarningCode

_LOOP: Final = "{names} share a signal that repeats every {period_us:,g} µs"
_TEXTS: Final = {
    Fault.BACK_TO_BACK: (
        "the samples of {names} lie back to back, one receiver after the other, but a dataset has the layout "
        "[sample][receiver]: for an array `iq` of the shape [receiver][sample], send `iq.T.tobytes()`"
    ),
    Fault.OTHER_CHANNEL_COUNT: (
        "the dataset has another number of channels than the receivers {names}: list every receiver that it holds, "
        "and no other"
    ),
    Fault.PLANAR: (
        "the I and Q values of {names} are stored apart, but a dataset has the layout [sample][receiver][I, Q]: for a "
        "complex array `iq` of the shape [receiver][sample], send `iq.T.tobytes()`"
    ),
    Fault.CONSTANT: "the samples of {names} are all zero, or constant: check that receiver, and what fills its channel",
    Fault.IDENTICAL: (
        "the recordings of {names} are identical, so they give no time difference: use a separate recording for each "
        "receiver"
    ),
    Fault.CLIPPED: "the samples of {names} are clipped, which distorts the signal: reduce the gain",
    Fault.MIRRORED: "I and Q seem to be swapped at {names} (the spectrum is mirrored): swap I and Q back",
    Fault.AMBIGUOUS: (
        "the correlation has several peaks at {names}, as when a signal repeats or sweeps, and the fix may be at the "
        "wrong one: record a longer or less regular part of the signal"
    ),
    Fault.TOO_SHORT: (
        "{names} received a clear pulse, but the pulse is too short for correlation, which needs a time-bandwidth "
        "product of 20 to 30. Measure when it arrives at each receiver, and locate from those timestamps (`heimdall "
        "locate --arrivals`)"
    ),
    Fault.NOT_SEARCHED: (
        "the signal search ended early, because all windows of a job share one computing budget: send fewer windows "
        "per job"
    ),
    Fault.LOOPED: f"{_LOOP}, so only its spectral lines were compared",
    Fault.LOOP_TOO_SHORT: (
        f"{_LOOP}. That loop is too short for this network, because several delays fit it. If it is your beacon "
        "and the clocks are right, send a longer code. If it remains without antennas, it is interference"
    ),
    Fault.LOOP_SWEEPS: (
        f"{_LOOP}, but it sweeps like a chirp, so a frequency offset looks like a delay: send a pseudo-random code"
    ),
    Fault.LOOP_IMPOSSIBLE: (
        f"{_LOOP}, but no position explains its delay between them: check their clocks. If it remains without "
        "antennas, it is interference"
    ),
    Fault.LOOP_WITHOUT_DELAY: (
        f"{_LOOP}, but without a measurable delay, as if it came from the receivers themselves. If it is your "
        "beacon, move it closer to one receiver, or give it more bandwidth or power"
    ),
}
_RECORDING_FAULTS: Final = {
    Fault.IDENTICAL: WarningCode.IDENTICAL_RECORDINGS,
    Fault.CLIPPED: WarningCode.CLIPPED_RECORDING,
    Fault.MIRRORED: WarningCode.IQ_SWAPPED,
}
_MISREAD_LAYOUTS: Final = (Fault.PLANAR, Fault.BACK_TO_BACK, Fault.OTHER_CHANNEL_COUNT)
_REFUSED_LOOPS: Final = (Fault.LOOP_TOO_SHORT, Fault.LOOP_SWEEPS, Fault.LOOP_IMPOSSIBLE, Fault.LOOP_WITHOUT_DELAY)
_CONFIRM_LOOP: Final = (
    "A second beacon or an echo can mislead such a fix: confirm it with a signal that does not repeat"
)
_COMPANY: Final = {
    Company.SECOND_TRANSMITTER: (
        WarningCode.TWO_TRANSMITTERS,
        (
            "the receivers seem to detect more than one transmitter, so the fix may match none of them: state the band "
            "of one transmitter, choose another time, or try `heimdall locate --all`"
        ),
    ),
    Company.FADING_OR_SECOND: (
        WarningCode.FADING_OR_TWO_TRANSMITTERS,
        (
            "the recordings show either multipath fading or a second transmitter. To find out which, compare with a "
            "fix from another time or frequency"
        ),
    ),
}


def about_fault(fault: Fault, evidence: Evidence) -> str | None:
    """Return the message about a fault, or None if no receiver has it."""
    measured = evidence.measured
    if not (measured.faults and (having := measured.having(fault))):
        return None
    names = ", ".join(evidence.receivers[index].id for index in having)
    return _TEXTS[fault].format(
        names=names, period_us=round(1e6 * measured.signal.period_s, 1) if measured.signal else 0
    )


def causes_of_no_signal(evidence: Evidence) -> list[str]:
    """Return messages that describe the known reasons why too few receivers detected a signal."""
    of_clocks = (f"{name}: {reason}" for name, reason in clock_offsets(evidence).items())
    of_search = _about_each((Fault.TOO_SHORT, *_REFUSED_LOOPS, Fault.NOT_SEARCHED), evidence)
    return [*_about_each((Fault.CONSTANT, *_RECORDING_FAULTS), evidence), *of_clocks, *of_search]


def misread_layout(evidence: Evidence) -> str | None:
    """Return the cause and the cure if the dataset has another layout than the job declares."""
    return next(iter(_about_each(_MISREAD_LAYOUTS, evidence)), None)


def refused_loops(evidence: Evidence) -> list[str]:
    """Return the reason why a looped signal that the receivers share gives no fix, if there is one."""
    return _about_each(_REFUSED_LOOPS, evidence)


def clock_offsets(evidence: Evidence) -> dict[str, str]:
    """Return an explanatory message, by receiver id, for each receiver whose signal came at an impossible time."""
    return {
        evidence.receivers[index].id: (
            f"it detects the signal, but its timestamps are about {1000 * abs(late_s):.3g} ms "
            f"{'late' if late_s > 0 else 'early'}: correct its clock, or measure the offset with `heimdall calibrate`"
        )
        for index, late_s in evidence.measured.late_s.items()
    }


def signal_warnings(evidence: Evidence) -> Iterator[tuple[WarningCode, str]]:
    """Yield the warnings about the signal in an IQ recording."""
    measured = evidence.measured
    if (signal := measured.signal) is None:
        return
    if measured.faults:
        yield from ((code, text) for fault, code in _RECORDING_FAULTS.items() if (text := about_fault(fault, evidence)))
        if looped := about_fault(Fault.LOOPED, evidence):
            yield WarningCode.LOOPED_SIGNAL, f"{looped}. {_CONFIRM_LOOP}"
        # The sigmas of ambiguous arrivals are wide, which is enough if the others can check the fix.
        can_be_checked = sum(measured.heard) - len(measured.having(Fault.AMBIGUOUS)) > FEWEST_RECEIVERS
        if not can_be_checked and (ambiguous := about_fault(Fault.AMBIGUOUS, evidence)):
            yield WarningCode.AMBIGUOUS_DELAY, ambiguous
    if jump := signal.jump:
        yield (
            WarningCode.LOST_SAMPLES,
            (
                f"{evidence.receivers[jump.row].id} seems to have {'lost' if jump.samples < 0 else 'gained'} "
                f"{abs(jump.samples):.1f} samples before {jump.at_s:.3g} s, so only the earlier signal was used: check "
                "its connection, load and clock"
            ),
        )
    # The distortion of clipped recordings is a second signal that they have in common.
    if signal.company and not measured.having(Fault.CLIPPED):
        yield _COMPANY[signal.company]


def _about_each(faults: tuple[Fault, ...], evidence: Evidence) -> list[str]:
    return [text for fault in faults if (text := about_fault(fault, evidence))]
