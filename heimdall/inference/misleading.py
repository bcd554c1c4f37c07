"""Refuse a job that is far outside a model's training data, if it has no signal or would mislead the model.

The score alone proves neither. Training data of constant envelope make any keyed signal score thousands of times the
limit, and the score counts a gain that the model may ignore.
"""

import math
from typing import Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors.jobs import OutOfDistribution
from heimdall.inference.contract.checks import Check, Statistics
from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import IqInput, LogMelInput
from heimdall.inference.features.familiarity import is_far_outside
from heimdall.inference.features.measurements import Unfamiliarity, unfamiliarity_in
from heimdall.inference.features.receiver_rows import AssignedCapture
from heimdall.inference.features.tensors import Tensors
from heimdall.inference.model.model import Model
from heimdall.inference.model.outputs import Estimate
from heimdall.inference.quality.contract_limits import about_unfamiliar
from heimdall.numerics.geo.covering import cost_of
from heimdall.numerics.geo.wgs84 import wgs84_to_enu
from heimdall.numerics.signal.presence import has_constant_envelope, share_an_envelope
from heimdall.numerics.signal.signal_statistics import FIGURES, STATISTICS, over_receivers, signal_figures

_LOST_SNR_DB: Final = 10.0
"""Loss against the training data's SNR from which a steady signal is taken for a receiver's spur."""
_TOLERANCES: Final = {
    "level_db.mean": (6.0, 3.0),
    "level_db.std": (6.0, 3.0),
    "level_db.worst": (6.0, 3.0),
    "centroid.mean": (20.0, 0.1),
    "bandwidth.mean": (20.0, math.log(8)),
}
"""By how many of the training data's sigmas a statistic must differ to matter, and by how much at least.

A level is only a suspicion, which the model then confirms. A spectrum cannot be tried like that, so its limit is high.
"""
_SPECTRAL_COLUMNS: Final = frozenset({"snr_db", "psd_dbm_hz", "freq_offset_hz", "signal_present"})
_MOVED_SIGMAS: Final = 1.0
"""Shift of a fix, in its own sigmas, from which a gain misleads the model. A smaller one hardly lowers the coverage."""


def refuse_if_misleading(model: Model, tensors: Tensors, index: int, item: AssignedCapture) -> None:
    """Raise `OutOfDistribution` if the model's answer for the item in this row of the tensors would mean nothing."""
    check = model.plan.familiar
    # A solver's times of arrival do not depend on the kind of signal.
    if check is None or model.plan.uses_arrivals:
        return
    found = unfamiliarity_in({name: tensors[name][index] for name in model.plan.measures})
    if found and is_far_outside(check, found.score) and (cause := _cause(model, check, found, item)):
        raise OutOfDistribution(f"{about_unfamiliar(check, found, item.capture.receivers, item.rows)}. {cause}")


def _cause(model: Model, check: Check, found: Unfamiliarity, item: AssignedCapture) -> str | None:
    assert check.statistics is not None, "it is the out-of-distribution check"
    channels = item.rows.occupied[1]
    samples = item.capture.samples[channels]
    figures = signal_figures(samples)
    offsets, unusual = _compared(over_receivers(figures), check.statistics)
    is_steady_signal = has_constant_envelope(samples) and offsets.get("snr_db.mean", 0.0) > -_LOST_SNR_DB
    if not (is_steady_signal or share_an_envelope(samples)):
        return "The recording seems to hold no signal: check that the transmitter was on, and the samples' layout"
    if {"centroid.mean", "bandwidth.mean"} & unusual and _sees_spectrum(model.contract):
        return "The model has seen no such spectrum: check the frequency, the sample rate and the samples' layout"
    levels_db = figures[:, FIGURES.index("level_db")]
    if {"level_db.std", "level_db.worst"} & unusual:
        excess_db = levels_db - levels_db.mean() + offsets.get("level_db.mean", 0.0)
    elif "level_db.mean" in unusual:
        excess_db = np.full_like(levels_db, offsets["level_db.mean"])
    else:
        is_one_receiver = found.outlier is not None and not is_far_outside(check, found.without_outlier)
        return "Check that receiver and its antenna" if is_one_receiver else None
    if _is_moved_by_gains(model, item, channels, -excess_db):
        return "The model's answer depends on the level, which is unusual: check the gains and the samples' scale"
    return None


def _compared(statistics: NDArray[np.float64], trained: Statistics) -> tuple[dict[str, float], set[str]]:
    """Return each statistic's offset from the training data's mean, and the names of those beyond their tolerance."""
    spreads = dict(zip(trained.names, np.sqrt(np.abs(np.diag(np.linalg.pinv(trained.precision)))), strict=True))
    means = zip(trained.names, trained.mean, strict=True)
    offsets = {name: float(statistics[STATISTICS.index(name)]) - mean for name, mean in means}
    return offsets, {
        name
        for name, (sigmas, least) in _TOLERANCES.items()
        if name in offsets and abs(offsets[name]) > max(sigmas * spreads[name], least)
    }


def _sees_spectrum(contract: ModelContract) -> bool:
    sees_samples = any(isinstance(bound, LogMelInput | IqInput) for bound in contract.inputs.values())
    return sees_samples or not _SPECTRAL_COLUMNS.isdisjoint(contract.column_names)


def _is_moved_by_gains(
    model: Model, item: AssignedCapture, channels: NDArray[np.intp], gains_db: NDArray[np.float64]
) -> bool:
    """Run the model with and without these gains, and return whether its fix differs, or is not valid."""
    samples = item.capture.samples.copy()
    samples[channels] *= (10 ** (gains_db / 20)).astype(np.float32)[:, np.newaxis]
    scaled = AssignedCapture(item.capture._replace(samples=samples), item.rows)
    given, usual = _estimate(model, item), _estimate(model, scaled)
    if given is None or usual is None:
        return True
    east_m, north_m = wgs84_to_enu(*given[:2], *usual[:2])
    return bool(cost_of(east_m, north_m, given.covariance_m2) > _MOVED_SIGMAS**2)


def _estimate(model: Model, item: AssignedCapture) -> Estimate | None:
    estimates = model.read(model.run(model.features(item)), [item.rows.origin])
    return None if estimates.faults[0] else estimates.items[0]
