"""Compare two model contracts to find the jobs that the current model accepts but a new version would reject.

The rules mirror `heimdall.inference.model.admission`, but apply to a whole contract instead of a single job.
"""

from collections.abc import Iterator

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import ReceiverIdsInput
from heimdall.inference.contract.receivers import slot_receivers
from heimdall.inference.model.admission import AREA_TOLERANCE_M, SLOT_TOLERANCE_M, Area
from heimdall.inference.model.requirements import RATE_TOLERANCE
from heimdall.numerics.geo.wgs84 import distance_m


def newly_refused(old: ModelContract, new: ModelContract) -> list[str]:
    """Describe each kind of job that the old contract accepts and the new contract rejects."""
    return [kind for rule in (_receivers, _positions, _rate, _length, _metadata, _arrivals) for kind in rule(old, new)]


def _receivers(old: ModelContract, new: ModelContract) -> Iterator[str]:
    before, after = _known_ids(old), _known_ids(new)
    if after is not None:
        known = ", ".join(sorted(after))
        if before is None:
            yield f"jobs with receivers other than {known}"
        elif unknown := sorted(before - after):
            yield f"jobs with any of the receivers {', '.join(unknown)} (it knows {known})"
    if new.receivers.min_present > old.receivers.min_present:
        yield f"jobs with fewer than {new.receivers.min_present} receivers (production: {old.receivers.min_present})"


def _known_ids(contract: ModelContract) -> set[str] | None:
    """Return the receiver IDs that the contract accepts, or None if it accepts any ID."""
    tables = [bound.known for bound in contract.inputs.values() if isinstance(bound, ReceiverIdsInput)]
    limits = [set(table) for table in tables if table is not None]
    if slots := slot_receivers(contract.receivers):
        limits.append({receiver.id for receiver in slots})
    return set.intersection(*limits) if limits else None


def _positions(old: ModelContract, new: ModelContract) -> Iterator[str]:
    before = {receiver.id: receiver.geolocation for receiver in slot_receivers(old.receivers)}
    for receiver in slot_receivers(new.receivers):
        was, now = before.get(receiver.id, receiver.geolocation), receiver.geolocation
        moved_m = distance_m(was.latitude, was.longitude, now.latitude, now.longitude)
        if moved_m > SLOT_TOLERANCE_M:
            yield f"jobs with the receiver {receiver.id}, whose position in the new contract differs by {moved_m:.0f} m"
    if new.area is not None and new.area != old.area:
        area = Area(new.area)
        if not before or not all(area.within(at.latitude, at.longitude, AREA_TOLERANCE_M) for at in before.values()):
            yield f"jobs with receivers more than {AREA_TOLERANCE_M / 1000:.0f} km outside the new contract's area"


def _rate(old: ModelContract, new: ModelContract) -> Iterator[str]:
    before, after = old.sample_rate, new.sample_rate
    if before is None and after is not None:
        yield f"jobs with a sample rate other than {after:g} Hz"
    elif before is not None and after is None:
        yield "jobs that state no sample rate"
        if new.timing is not None and (reason := new.timing.refuse_rate(before)):
            yield f"all jobs with the sample rate {before:g} Hz ({reason})"
    elif before is not None and after is not None and abs(before - after) > RATE_TOLERANCE * after:
        yield f"all jobs with the sample rate {before:g} Hz (it needs {after:g} Hz)"


def _length(old: ModelContract, new: ModelContract) -> Iterator[str]:
    rate = old.sample_rate or new.sample_rate
    before, after = (contract.samples_at(rate) if rate else contract.required_samples for contract in (old, new))
    if after > before:
        yield f"jobs with a length below {after} samples per receiver (production: {before})"
    if rate is None and new.timing is not None and new.timing != old.timing:
        yield "any jobs whose sample rate or length is too low for the new contract's `timing`"


def _metadata(old: ModelContract, new: ModelContract) -> Iterator[str]:
    for needed in sorted(_required_metadata(new) - _required_metadata(old)):
        yield f"jobs without {needed}"


def _required_metadata(contract: ModelContract) -> set[str]:
    required = {
        "a centre frequency": contract.needs_center_frequency,
        "a list of receivers": contract.needs_positions or contract.level == "dbm",
        "full_scale_dbm for each receiver": contract.level == "dbm",
        "time_sigma_ns for each receiver": contract.timing is not None and contract.timing.time_sigma_ns is None,
    }
    return {name for name, is_required in required.items() if is_required}


def _arrivals(old: ModelContract, new: ModelContract) -> Iterator[str]:
    if not old.needs_arrivals or old.needs_iq_for:
        return
    if not new.needs_arrivals or new.needs_iq_for:
        yield "jobs with times of arrival in place of IQ"
    elif new.capacity < old.capacity:
        yield f"jobs with more than {new.capacity} times of arrival (production: {old.capacity})"
