"""Warn of a job whose length is far from that of the model's inputs, which are cropped or padded to fit."""

from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from heimdall.inference.contract.document import ModelContract
from heimdall.inference.contract.inputs import IQ_COLUMNS, IqInput, LogMelInput
from heimdall.wire.warnings import WarningCode, Warnings

_TOLERATED_SHARE: Final = 0.5
"""Share of an input that may be padding, and of a job that may be unused. Recordings rarely fit a model exactly."""


def length_warnings(contract: ModelContract, n_samples: int) -> Warnings:
    """Return the warnings, by code, for a recording with this number of samples per receiver."""
    filled = dict(_filled_shares(contract, n_samples))
    if not filled:
        return {}
    warnings: Warnings = {}
    job = f"the job has {n_samples:,} samples per receiver"
    emptiest = min(filled, key=filled.__getitem__)
    if (padding := 1 - filled[emptiest]) > _TOLERATED_SHARE:
        warnings[WarningCode.INPUT_PADDED] = (
            f"{job}, so {100 * padding:.3g} % of the model's input `{emptiest}` is padding: send a longer recording"
        )
    measures_all = contract.needs_arrivals or not IQ_COLUMNS.isdisjoint(contract.column_names)
    if (unused := 1 - 1 / filled[emptiest]) > _TOLERATED_SHARE and not measures_all:
        warnings[WarningCode.SAMPLES_UNUSED] = (
            f"{job}, of which {100 * unused:.3g} % do not fit into the model's input `{emptiest}`, and are unused: "
            "send only the part with the transmission"
        )
    return warnings


def _filled_shares(contract: ModelContract, n_samples: int) -> Iterator[tuple[str, float]]:
    """Yield the name of each input with a time axis, and the recording's length as a multiple of that axis."""
    for name, bound in contract.inputs.items():
        if isinstance(bound, IqInput):
            yield name, n_samples / bound.length
        elif isinstance(bound, LogMelInput):
            available = replace(bound.spec, n_frames=None).frames_in(n_samples)
            yield name, available / bound.spec.frames_in(n_samples)
