"""Locate simulated scenes in this process with the worker's model code, at thousands of scenes per minute."""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import numpy as np

from heimdall.inference.contract.document import METADATA_KEY, ModelContract
from heimdall.inference.features.measurements import Measurements
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.model.session import OnnxSession, SessionOptions
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.numerics.geo.ellipse import chi_square_scale
from heimdall.numerics.geo.receiver_geometry import dilution, directions
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.simulation.network import Array
from heimdall.simulation.scenes import FreshScene

CONFIDENCE: Final = 0.9


@dataclass(frozen=True, slots=True)
class ScoredFix:
    """A model's result for one scene.

    Attributes:
        fix: position and covariance.
        error_m: distance of the fix from the true position.
        covered: whether the 90 % ellipse contains the true position.
        flags: flags raised by the contract's checks.
    """

    fix: Estimate
    error_m: float
    covered: bool
    flags: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Answers:
    """The results for several scenes."""

    each: list[ScoredFix]

    @property
    def error_m(self) -> Array:
        """Distance of each fix from the true position, metres."""
        return np.array([answer.error_m for answer in self.each])

    @property
    def coverage(self) -> float:
        """Share of the 90 % ellipses that contain the true position."""
        return float(np.mean([answer.covered for answer in self.each]))

    def share(self, flag: str) -> float:
        """Return the fraction of fixes that have the given flag."""
        return float(np.mean([flag in answer.flags for answer in self.each]))


def load(path: Path) -> Model:
    """Load a model file."""
    session = OnnxSession(path, SessionOptions())
    return Model.of(ModelContract.model_validate_json(session.metadata[METADATA_KEY]), session)


def locate(model: Model, scenes: Iterable[FreshScene]) -> Answers:
    """Locate scenes one by one.

    Raises:
        JobError: the model does not accept a scene.
    """
    return Answers([_locate(model, scene) for scene in scenes])


def _locate(model: Model, scene: FreshScene) -> ScoredFix:
    recording = read_sigmf(json.dumps(scene.metadata), scene.body)
    model.admission.check(recording)
    item = model.item(recording)
    tensors = model.features(item)
    outputs = model.run(tensors)
    fix = model.read(outputs, [item.rows.origin]).items[0]
    offset = np.array(wgs84_to_enu(fix.latitude_deg, fix.longitude_deg, scene.latitude_deg, scene.longitude_deg))
    squared = float(offset.reshape(2) @ np.linalg.solve(fix.covariance_m2, offset.reshape(2)))
    rows, channels = item.rows.occupied
    measured = Measurements.unpack({name: tensors[name][0] for name in model.plan.measures}, rows)
    assert measured is not None
    assert measured.unfamiliarity is not None
    hearing = channels[measured.heard]
    places = np.array([recording.receivers[index].geolocation.coordinates[1::-1] for index in hearing.tolist()])
    dop = dilution(directions(fix.latitude_deg, fix.longitude_deg, places))
    values: dict[str, float | None] = {"poor_geometry": dop, "unfamiliar": measured.unfamiliarity.score}
    consistency = float(outputs["consistency"][0, 0])
    values["inconsistent"] = consistency if consistency >= 0 else None
    flags = tuple(check.flag for check in model.contract.checks if check.raised(values[check.flag]))
    return ScoredFix(
        fix, float(np.hypot(*offset.reshape(2))), bool(squared <= chi_square_scale(CONFIDENCE) ** 2), flags
    )
