"""Run a version on production's golden recordings. This runs in a child process, because a model may crash or hang."""

from pathlib import Path

from heimdall.locating.loading import load_registered
from heimdall.model.contract.document import Golden
from heimdall.model.model import Model, golden_recording
from heimdall.model.outputs import Estimate, read_second_position
from heimdall.model.session import SessionOptions
from heimdall.support.job_errors import JobError
from worker.child import Line, Tell
from worker.rollout.contradiction import difference


def work(order: Line, tell: Tell) -> None:
    """Tell how the fixes differ, for each golden recording that both of the order's model files locate."""
    paths = Path(order["production"]), Path(order["candidate"])
    production, candidate = (load_registered(path, SessionOptions())[0] for path in paths)
    for golden in production.contract.golden:
        if golden.tensors is None and (ours := _locate(production, golden)) and (theirs := _locate(candidate, golden)):
            found = difference(ours, theirs)
            tell({"distance_m": found.distance_m, "sigmas": found.sigmas})


def _locate(model: Model, golden: Golden) -> list[Estimate]:
    """Return the fix with its second position, if any, or nothing if the model has no fix for the recording."""
    try:
        recording = golden_recording(golden)
        model.admission.check(recording)
        item = model.item(recording)
        outputs = model.run(model.features(item))
    except JobError:
        return []
    estimates = model.read(outputs, [item.rows.origin])
    if estimates.faults[0]:
        return []
    if not model.contract.details.second_position:
        return [estimates.items[0]]
    second = read_second_position(model.contract, {name: rows[0] for name, rows in outputs.items()}, item.rows.origin)
    return [estimates.items[0], second] if second else [estimates.items[0]]
