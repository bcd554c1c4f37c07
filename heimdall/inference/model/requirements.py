"""What a model requires a job's metadata to state.

The rules take plain values, so they also apply to a document that is not valid. One reply can then name all it lacks.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from heimdall.errors.jobs import JobError, MalformedMetadata, ReceiverMismatch, SampleRateMismatch
from heimdall.wire.forms import example
from heimdall.wire.problems import ProblemError

if TYPE_CHECKING:  # Contracts need SciPy, without which `heimdall locate` starts sooner.
    from heimdall.inference.contract.document import ModelContract

RATE_TOLERANCE: Final = 1e-3
_WHY_NEEDED: Final = {
    "time_sigma_ns": "the standard deviation of its clock error, which this model needs. Set it for each receiver, as "
    f"in {example('time_sigma_ns')}, or for all with `heimdall locate --time-sigma 100ns`. Typical values are 100 ns "
    "for SDRs and ADS-B receivers on GNSS, 3 µs for LoRa gateways, and 0.2 ns for UWB anchors",
    "full_scale_dbm": "which the model needs because it uses absolute power levels. It is the power at the antenna "
    f"that gives a full-scale tone, as in {example('full_scale_dbm')}",
}


def rate_faults(contract: ModelContract, rate: float | None) -> Iterator[JobError]:
    """Yield the error for IQ whose sample rate is missing, or does not suit the model."""
    wanted, pointer = contract.sample_rate, "global/core:sample_rate"
    if rate is None:
        if wanted is None:
            yield MalformedMetadata(
                "sample_rate is missing: this model has no default sample rate, so the job must state one"
            )
    elif wanted is None:
        if refused := contract.timing and contract.timing.refuse_rate(rate):
            yield SampleRateMismatch(refused, [ProblemError(detail=refused, pointer=pointer)])
    elif abs(rate - wanted) > RATE_TOLERANCE * wanted:
        detail = f"the model needs a sample rate of {wanted:g} Hz (within 0.1 %), but the job has {rate:g} Hz"
        yield SampleRateMismatch(detail, [ProblemError(detail=detail, pointer=pointer, expected=wanted)])


def frequency_faults(contract: ModelContract, *, is_stated: bool) -> Iterator[JobError]:
    """Yield the error for a job without the centre frequency, if the model needs it."""
    if not is_stated and contract.needs_center_frequency:
        yield MalformedMetadata("the model needs the centre frequency: state core:frequency (or center_frequency)")


def receiver_faults(
    contract: ModelContract, receivers: Sequence[Mapping[str, Any]], *, with_iq: bool
) -> Iterator[JobError]:
    """Yield an error if the receivers are not listed, or else one for each field that any of them lacks."""
    needs_sigma = contract.timing is not None and contract.timing.time_sigma_ns is None
    needed = ["time_sigma_ns"] * needs_sigma + ["full_scale_dbm"] * (with_iq and contract.level == "dbm")
    if not receivers and (contract.needs_positions or needed):
        why = "needs the receivers' positions" if contract.needs_positions else "uses absolute power levels"
        form = ", ".join(map(example, ["id", "geolocation", *needed]))
        yield ReceiverMismatch(
            f"the model {why}: list the receivers in heimdall:receivers (in a JSON job, `receivers`), one for each "
            f"channel, as in [{{{form}}}, …]"
        )
    for field in needed:
        for index, receiver in enumerate(receivers):
            if receiver.get(field) is None:
                where = receiver_at(index, receiver.get("id"), with_iq=with_iq)
                yield ReceiverMismatch(f"{where} states no {field}, {_WHY_NEEDED[field]}")
                break


def receiver_at(index: int, name: object, *, with_iq: bool) -> str:
    """Return how an error names a receiver of a job."""
    return f"{'heimdall:' if with_iq else ''}receivers[{index}]" + (f" ({name:.64})" if isinstance(name, str) else "")
