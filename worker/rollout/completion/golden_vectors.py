"""Make golden vectors: their default tolerances, and the outputs that a model gives for their inputs."""

from collections.abc import Mapping
from typing import Any, Final

from heimdall.inference.contract.document import Golden, ModelContract
from heimdall.inference.model.model import Model

_RTOL: Final = 1e-4
_ATOL: Final = 1e-4
"""Default absolute tolerance of golden vectors. For outputs in degrees, it corresponds to about 11 m.

Outputs in degrees get no relative tolerance, because it would amount to kilometres.
"""
_METRE_TOLERANCES: Final = {"rtol": 1e-3, "atol": 1e-3}
"""Default tolerances for an uncertainty output in metres.

The default absolute tolerance of 0.0001 is too tight here: for a value of 200 m, it is only a few float32 ULPs.
"""


def tolerances(contract: ModelContract, stated: Mapping[str, float]) -> dict[str, Any]:
    """Return the fields of a golden vector that give its tolerances. `stated` overrides `rtol` and `atol`."""
    is_absolute = contract.position.frame == "wgs84_deg"
    fields: dict[str, Any] = {"rtol": 0.0 if is_absolute else _RTOL, "atol": _ATOL, **stated}
    if contract.uncertainty.unit == "m":
        fields["tolerances"] = {contract.uncertainty.output: {**_METRE_TOLERANCES, **stated}}
    return fields


def outputs_for(model: Model, vector: Mapping[str, Any]) -> dict[str, list[Any]]:
    """Run a model on a vector's input, and return all outputs that its contract reads. Raises as `Model.reproduce`."""
    wanted: dict[str, list[Any]] = {name: [] for name in model.contract.outputs}
    outputs, _, _ = model.reproduce(Golden.model_validate({**vector, "expected": wanted}))
    return {name: values.tolist() for name, values in outputs.items()}
