"""The library's old import name, kept for compatibility. New programs import `heimdall`."""

import heimdall
from heimdall import *  # noqa: F403 - re-exports the names in `__all__`
from heimdall.aliases import alias_modules

__all__ = heimdall.__all__

_EVALUATION = ("gate", "geodesic", "intervals", "labels", "plots", "report", "scenes", "scoring")
alias_modules(
    {"client.evaluation": "heimdall.evaluation", "client.evaluation.asking": "heimdall.evaluation.locate"}
    | {f"client.evaluation.{name}": f"heimdall.evaluation.{name}" for name in _EVALUATION}
    | {f"client.{name}": f"heimdall.{name}" for name in ("capture", "claim_store", "client", "errors", "options")}
)
