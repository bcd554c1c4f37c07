"""The fields of a batch result that each of its items repeats, whether the item is a fix or a problem.

They are optional, because a problem also stands alone, and because stored outcomes may lack them.
"""

from typing import Annotated, Any

from pydantic import Field

from heimdall.wire.time import DateTime


def _repeated(name: str) -> Any:
    return Field(
        description=f"A copy of the batch result's `{name}`, present in each of its items.", exclude_if=_is_absent
    )


def _is_absent(value: object) -> bool:
    return value is None


RepeatedVersion = Annotated[str | None, _repeated("model_version")]
RepeatedInferenceTime = Annotated[float | None, _repeated("inference_time_ms")]
RepeatedTimestamp = Annotated[DateTime | None, _repeated("timestamp")]
