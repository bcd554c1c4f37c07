"""Encode each receiver's level and SNR for a result."""

import math
from collections.abc import Iterable, Sequence
from typing import Final

from heimdall.inference.features.measurements import ChannelLevel
from heimdall.inference.fields.json_fields import Json
from heimdall.inference.parsing.recording import Level
from heimdall.wire.geo import Receiver, receiver_id

_DECIMALS: Final = 2
"""A hundredth of a decibel is finer than any receiver's gain is known."""


def level_members(levels: Iterable[ChannelLevel], receivers: Sequence[Receiver], unit: Level) -> list[Json]:
    """Return a fix's `receiver_levels`. A receiver whose power has overflowed gets no entry.

    Args:
        receivers: the job's receivers, or none if it names none.
        unit: the unit in which the model measures levels.
    """
    members = []
    for channel, level_db, snr_db in levels:
        if not (math.isfinite(level_db) and math.isfinite(snr_db)):
            continue
        full_scale_dbm = receivers[channel].full_scale_dbm if unit == "dbm" else None
        members.append(
            {
                "id": receiver_id(receivers, channel),
                "level_dbfs": round(level_db - (full_scale_dbm or 0.0), _DECIMALS),
                "level_dbm": None if full_scale_dbm is None else round(level_db, _DECIMALS),
                "snr_db": round(snr_db, _DECIMALS),
            }
        )
    return members
