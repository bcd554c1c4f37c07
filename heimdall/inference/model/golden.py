"""Decide whether a model's outputs reproduce a golden test vector.

Normally the outputs must match within the vector's tolerances. For a model that searches for the signal automatically,
it is enough that the fix matches, relative to its own uncertainty.

The limits on the fix are tight if the vector was made with the current feature version, because machines then differ
only in rounding. They are loose for other versions, because registered models must keep working when a release improves
the estimator.
"""

import math
from dataclasses import dataclass
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.inference.contract.document import Golden, Tolerance
from heimdall.inference.features.receiver_rows import AssignedCapture
from heimdall.inference.features.tensors import FEATURES_VERSION
from heimdall.inference.model.model import Model, Outputs
from heimdall.numerics.geo.wgs84 import wgs84_to_enu

VERSION_KEY: Final = "heimdall:features_version"
"""The SigMF global field that records a golden vector's feature version.

It belongs to the vector and not to the contract, because vectors can be added at different times.
"""
MAX_SHIFT_SIGMAS: Final = 1.0
"""Largest allowed distance between a golden test vector's expected and computed fix, in standard deviations.

The limit applies if the vector was made with another version of the feature computation. Two good estimators see the
same noise in a recording, so their fixes should be close. The fixes of past releases differ by up to 0.9 sigma.
"""
MAX_SIGMA_RATIO: Final = math.sqrt(2)
"""Largest allowed ratio between the expected and computed position sigmas of a golden test vector.

The limit applies if the vector was made with another version of the feature computation. It lets the variance double or
halve. The sigmas of past releases differ by a factor of up to 1.25.
"""
ROUNDING_SHIFT_SIGMAS: Final = 0.01
ROUNDING_SIGMA_RATIO: Final = 1.01
"""Largest factor by which rounding errors may change the uncertainty of a golden vector's fix.

The limit applies if the vector was made with the current version of the feature computation. For an ordinary fix,
rounding uses less than a tenth of this tolerance. The same holds for the position tolerance, `ROUNDING_SHIFT_SIGMAS`.
"""


@dataclass(frozen=True, slots=True)
class FixDeviation:
    """How far a computed fix is from the expected one.

    Attributes:
        shift_sigmas: the Mahalanobis distance between the positions, by the expected covariance.
        sigma_ratio: the largest factor by which the uncertainty has grown or shrunk in any direction.
        same_version: whether the vector was made with this version of the features.
    """

    shift_sigmas: float
    sigma_ratio: float
    same_version: bool

    @property
    def _limits(self) -> tuple[float, float]:
        if self.same_version:
            return ROUNDING_SHIFT_SIGMAS, ROUNDING_SIGMA_RATIO
        return MAX_SHIFT_SIGMAS, MAX_SIGMA_RATIO

    @property
    def is_acceptable(self) -> bool:
        """Whether the deviation is small enough to be due to rounding or to a different estimator version."""
        max_shift, max_ratio = self._limits
        return self.shift_sigmas <= max_shift and self.sigma_ratio <= max_ratio

    def __str__(self) -> str:
        max_shift, max_ratio = self._limits
        cause = (
            "this processor or runtime may round differently"
            if self.same_version
            else "the vector was made by another release"
        )
        return (
            f"{cause}, so the fixes are compared instead: they are {self.shift_sigmas:.2g} sigma apart (limit "
            f"{max_shift:g}), and the uncertainty differs by a factor of {self.sigma_ratio:.3g} (limit "
            f"{max_ratio:.3g})"
        )


def with_features_version(sigmf: dict[str, Any]) -> dict[str, Any]:
    """Mark the metadata of a new golden vector with this release's version of the features."""
    return sigmf | {"global": sigmf["global"] | {VERSION_KEY: FEATURES_VERSION}}


def in_tolerances(got: NDArray[np.float64], expected: NDArray[np.float64], tolerance: Tolerance) -> float:
    """Return the largest |got - expected| as a multiple of the tolerance. The shapes must be equal."""
    allowed = np.maximum(tolerance.atol + tolerance.rtol * np.abs(expected), np.finfo(float).tiny)
    return float(np.max(np.nan_to_num(np.abs(got - expected) / allowed, nan=np.inf), initial=0.0))


def fix_deviation(model: Model, golden: Golden, item: AssignedCapture | None) -> FixDeviation | None:
    """Measure how far the model's fix is from a golden vector's, or return None if fixes cannot be compared.

    This is the fallback for a vector whose raw outputs exceed their tolerances.

    Args:
        golden: a vector whose expected outputs have the right shapes.
        item: its decoded recording, from `Model.reproduce`.
    """
    if item is None or golden.sigmf is None or not _may_be_judged_by_fix(model, golden):
        return None
    computed = model.run(model.features(item))
    expected: Outputs = computed | {name: np.array([values], float) for name, values in golden.expected.items()}
    try:
        got, wanted = (model.read(outputs, [item.rows.origin]) for outputs in (computed, expected))
    except ValueError:
        return None
    if any(got.faults + wanted.faults) or not all(np.isfinite(values).all() for values in computed.values()):
        return None
    offset_m = np.ravel(wgs84_to_enu(wanted.latitude_deg, wanted.longitude_deg, got.latitude_deg, got.longitude_deg))
    # In whitened coordinates, the expected covariance is the unit matrix.
    whitening = np.linalg.inv(np.linalg.cholesky(wanted.covariance_m2[0]))
    largest, smallest = np.linalg.svdvals(whitening @ np.linalg.cholesky(got.covariance_m2[0]))
    same_version = golden.sigmf["global"].get(VERSION_KEY) == FEATURES_VERSION
    return FixDeviation(float(np.linalg.norm(whitening @ offset_m)), float(max(largest, 1 / smallest)), same_version)


def _may_be_judged_by_fix(model: Model, golden: Golden) -> bool:
    contract = model.contract
    searches = contract.needs_arrivals and contract.timing is not None and contract.timing.searches
    return searches and contract.position.output in golden.expected
