"""Refuse a fix whose position would mean nothing, and name the cause and the cure.

A refusal stops a program, so each needs evidence that correct input does not give.
"""

from itertools import compress
from operator import not_
from typing import Final

from heimdall.errors.jobs import MalformedIq, MalformedMetadata, NoCommonSignal, ReceiverMismatch
from heimdall.inference.features.propagation import stated_propagation
from heimdall.inference.model.model import Model
from heimdall.inference.parsing.recording import JobDataset
from heimdall.inference.quality.evidence import Evidence
from heimdall.inference.quality.signal_warnings import (
    about_fault,
    causes_of_no_signal,
    clock_offsets,
    misread_layout,
    refused_loops,
)
from heimdall.numerics.arrival.searching.faults import Fault
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS, LARGEST_SITE_M, count_sites, describe_sites, shared_sites

_CHECK_STAMPS: Final = "Check the timestamps' unit, and the receivers' clocks and positions"


def require_usable_statement(model: Model, job: JobDataset) -> None:
    """Raise `MalformedMetadata` if the job describes a signal that the model cannot locate."""
    if stated_propagation(job.transmitter) == "sky" and not model.plan.uses_path:
        raise MalformedMetadata(
            "the job states a sky wave, but this model would locate it as a ground wave: use the built-in model"
        )
    band_hz, timing = job.transmitter.band_hz if job.transmitter else None, model.contract.timing
    if band_hz and job.arrivals is None and timing and timing.bands != "auto":
        low_hz, high_hz = timing.bands[0][0], timing.bands[-1][1]
        if band_hz[1] <= low_hz or high_hz <= band_hz[0]:
            raise MalformedMetadata(
                f"the job states the band {band_hz[0]:g} to {band_hz[1]:g} Hz, but this model measures only {low_hz:g} "
                f"to {high_hz:g} Hz, so it would locate another signal: retune, or use the built-in model"
            )


def require_meaningful_arrivals(evidence: Evidence) -> None:
    """Raise a `JobError` unless enough distinct receivers have measured the arrival of one transmission."""
    if cause := evidence.measured.faults and misread_layout(evidence):
        raise MalformedIq(cause)
    _require_common_signal(evidence)
    if evidence.measured.faults:
        _require_distinct_recordings(evidence)
        _require_confirmed_loop(evidence)
    if evidence.shared_sites:
        _require_sites(evidence)


def _require_common_signal(evidence: Evidence) -> None:
    heard = evidence.measured.heard
    if sum(heard) >= min(FEWEST_RECEIVERS, len(heard)):
        return
    deaf = evidence.names(map(not_, heard))
    if evidence.job.arrivals is not None:
        raise NoCommonSignal(
            f"the timestamps of {deaf} differ from the others by more than the signal's travel time between the "
            f"receivers, and too few receivers remain without them. {_CHECK_STAMPS}"
        )
    if clock_offsets(evidence):
        summary = "too few receivers detect the signal at the same time"
    elif sum(heard) > 1:
        summary = f"only {evidence.names(heard)} detect a common signal; it is not detected by {deaf}"
    elif refused_loops(evidence):
        summary = "no delays could be measured"
    else:
        summary = f"no two of {evidence.names([True] * len(heard))} detect the same signal"
    if (causes := causes_of_no_signal(evidence)) or evidence.job.cut:  # The worker adds which file was short.
        raise NoCommonSignal("; ".join([summary, *causes]))
    signal, timing = evidence.measured.signal, evidence.model.contract.timing
    if signal and timing and timing.bands != "auto":
        cure = ", and that the signal lies in the model's band, {:g} to {:g} Hz from the centre; try a longer recording"
        cure = cure.format(*signal.band_hz)
    else:
        cure = "; try a longer recording, or state the band"
    raise NoCommonSignal(
        f"{summary}. Check that the transmitter was on, and check the receivers' frequencies, antennas and "
        f"timestamps{cure}"
    )


def _require_distinct_recordings(evidence: Evidence) -> None:
    """Nothing tells which receiver made a recording that several have, so none of them counts."""
    heard = evidence.measured.heard
    copies = sum(heard[index] for index in evidence.measured.having(Fault.IDENTICAL))
    if copies and sum(heard) - copies < FEWEST_RECEIVERS:
        raise ReceiverMismatch(f"{about_fault(Fault.IDENTICAL, evidence)}. Too few other receivers detect the signal")


def _require_confirmed_loop(evidence: Evidence) -> None:
    """Quiet receivers of one make share a periodic pattern, whose delays fit some position. A fourth would not."""
    if cause := about_fault(Fault.LOOP_WITHOUT_DELAY, evidence):
        raise NoCommonSignal(cause)
    if evidence.measured.having(Fault.LOOPED) and sum(evidence.used) <= FEWEST_RECEIVERS:
        raise NoCommonSignal(
            f"{about_fault(Fault.LOOPED, evidence)}. Three receivers cannot tell that from their own periodic "
            "interference, or from a wrong clock: add a fourth receiver, or send a signal that does not repeat"
        )


def _require_sites(evidence: Evidence) -> None:
    """Co-located receivers count as one site. A receiver that the model did not believe still has a site."""
    heard = tuple(compress(evidence.receivers, evidence.measured.heard))
    shared = shared_sites(heard)
    sites = count_sites(len(heard), shared)
    if sites < (needed := min(FEWEST_RECEIVERS, evidence.model.contract.receivers.min_present)):
        raise ReceiverMismatch(
            f"{describe_sites(heard, shared)}. The model needs receivers at {needed} sites, "
            f"but the job has {sites}. Check the receivers' positions. Receivers within {LARGEST_SITE_M:g} m of "
            "each other also count as one site if their time_sigma_ns is far above the signal's travel time "
            "between them: check that value too"
        )
