"""Widen a finished fix's ellipse for an error that only the client knows of, such as a sigma that a table refutes."""

from collections.abc import Iterable
from typing import Final, NamedTuple

import numpy as np

from heimdall.inference.fields.json_fields import FixMembers, Members
from heimdall.numerics.geo.covering import covering_both
from heimdall.numerics.geo.ellipse import Covariance

_NOTICEABLE: Final = 1.05
"""Growth of a variance below which a fix is left as it is."""


def own_covariance_m2(fix: FixMembers) -> Covariance:
    """Return a fix's covariance without what the model's doubts have added to it."""
    candidates = fix.get("candidates")
    covariance_m2: Covariance = candidates[0]["covariance_m2"] if candidates else fix["covariance_m2"]
    return covariance_m2


class Scaling(NamedTuple):
    """A factor on a fix's own covariance. `job` is the result that the fix belongs to: itself, or its batch."""

    fix: Members
    job: Members
    factor: float


def scale_variances(scalings: Iterable[Scaling]) -> None:
    """Multiply each fix's own covariance. If it has been widened already, the larger one holds, not the product."""
    if not (noticeable := [scaling for scaling in scalings if scaling.factor >= _NOTICEABLE]):
        return
    # Drawing needs geometry libraries, which take a tenth of a second to import.
    from heimdall.inference.fields.ellipses import Restatement, restate, scaled_members  # noqa: PLC0415
    from heimdall.numerics.geo.geojson import FixIdentity  # noqa: PLC0415

    restatements = []
    for fix, job, factor in noticeable:
        (ee, en), (_, nn) = (factor * np.array(own_covariance_m2(fix))).tolist()
        covariance_m2 = (ee, en), (en, nn)
        if candidates := fix.get("candidates"):
            fix["candidates"] = [scaled_members(candidate, factor) for candidate in candidates]
            covariance_m2 = covering_both(fix["covariance_m2"], covariance_m2)
        if second := fix.get("second_position"):
            fix["second_position"] = scaled_members(second, factor)
        identity = FixIdentity(
            job["job_id"], fix.get("sample", 0), job["session_id"], job["capture_time"], job["model_version"]
        )
        restatements.append(Restatement(fix, covariance_m2, identity if fix["geojson"].get("features") else None))
    restate(restatements)
