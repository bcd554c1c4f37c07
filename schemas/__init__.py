"""The wire format in language-neutral form: JSON Schemas, AsyncAPI and the SigMF extension.

`schemas.result` and its siblings are the released names of the modules in `heimdall.wire`.
"""

from pkgutil import extend_path

from heimdall.support.aliases import alias_modules

# A project's own folder of this name, without `__init__.py`, stays importable.
__path__ = extend_path(__path__, __name__)

_MODULES = (
    "claim",
    "control",
    "events",
    "geo",
    "job",
    "problems",
    "result",
    "sigmf",
    "text",
    "time",
    "urls",
    "validation",
)
alias_modules({f"schemas.{name}": f"heimdall.wire.{name}" for name in _MODULES})
