"""The library's old import name, kept for compatibility. New programs import `heimdall`."""

from pkgutil import extend_path

import heimdall
from heimdall import *  # noqa: F403 - re-exports the names in `__all__`
from heimdall.support.aliases import alias_modules

# A project's own folder of this name, without `__init__.py`, stays importable.
__path__ = extend_path(__path__, __name__)  # noqa: F405 - every package has it

__all__ = heimdall.__all__

_EVALUATION = ("gate", "geodesic", "intervals", "labels", "plots", "report", "scenes", "scoring")
alias_modules(
    {"client.evaluation": "heimdall.evaluation", "client.evaluation.asking": "heimdall.evaluation.locate"}
    | {f"client.evaluation.{name}": f"heimdall.evaluation.{name}" for name in _EVALUATION}
    | {f"client.{name}": f"heimdall.{name}" for name in ("capture", "claim_store", "client", "errors", "options")}
)
