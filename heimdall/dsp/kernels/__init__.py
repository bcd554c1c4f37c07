"""Choose between the compiled C kernels and their numpy implementations.

A function decorated with `@kernel` is the numpy version (the "twin") of the C function of the same name in `src/`. The
numpy version defines the correct result, and runs if the C code is not built. Kernels compute arrays and test
statistics, and leave decisions to their callers. The C code reads its tuning constants from the numpy version's module.
See "Compiled kernels" in docs/architecture.md.
"""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import cache, wraps
from importlib import import_module
from types import ModuleType
from typing import Final, NamedTuple, TypeVar, TypeVarTuple

from heimdall.dsp.kernels.checksum import source_checksum
from heimdall.errors import HeimdallError

VARIABLE: Final = "HEIMDALL_KERNELS"

_Arguments = TypeVarTuple("_Arguments")
_Result = TypeVar("_Result")


class KernelsUnavailable(HeimdallError):
    """`HEIMDALL_KERNELS` asks for kernels that this installation does not have."""


class Kernels(NamedTuple):
    """The kernels that a process uses.

    Attributes:
        name: `avx2`, `portable` or `numpy`.
        library: the compiled module, or None for numpy.
        fallback_reason: why the C kernels are unavailable, if numpy is used as a fallback.
    """

    name: str
    library: ModuleType | None = None
    fallback_reason: str | None = None


@cache
def chosen_kernels() -> Kernels:
    """Return the fastest available kernel implementation, unless `HEIMDALL_KERNELS` selects another.

    Raises:
        KernelsUnavailable: the variable has an unknown value, or demands compiled kernels that cannot be loaded.
    """
    wanted = os.environ.get(VARIABLE) or "auto"
    if wanted not in {"auto", "compiled", "numpy"}:
        raise KernelsUnavailable(f"{VARIABLE} must be auto, compiled or numpy, not {wanted!r}")
    if wanted == "numpy":
        return Kernels("numpy")
    try:
        return _fastest_build()
    except ModuleNotFoundError:
        reason = "the C kernels were not built when Heimdall was installed"
    except ImportError as error:
        reason = f"the C kernels cannot be loaded: {error}"
    if wanted == "compiled":
        raise KernelsUnavailable(f"{VARIABLE} is set to `compiled`, but {reason}")
    return Kernels("numpy", fallback_reason=reason)


def _fastest_build() -> Kernels:
    portable = _load("portable")
    if portable.cpu_has_avx2():
        with suppress(ImportError):  # An installation may have only the portable build.
            return Kernels("avx2", _load("avx2"))
    return Kernels("portable", portable)


def _load(build: str) -> ModuleType:
    library = import_module(f"{__name__}._{build}")
    if source_checksum() not in {None, library.source_checksum}:
        raise ImportError("their sources have changed since they were built")
    return library


def kernel(twin: Callable[[*_Arguments], _Result]) -> Callable[[*_Arguments], _Result]:
    """Decorate a numpy function so that the C function of the same name runs instead, when it is available.

    A kernel with several results must be annotated as returning a named tuple.
    """
    as_named_tuple = getattr(twin.__annotations__["return"], "_make", None)

    @wraps(twin)
    def run(*arguments: *_Arguments) -> _Result:
        library = chosen_kernels().library
        if library is None:
            return twin(*arguments)
        result: _Result = library.run(twin.__name__, twin.__globals__, arguments)
        return as_named_tuple(result) if as_named_tuple else result

    return run
