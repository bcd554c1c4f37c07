"""Compile the optional C kernels whenever a wheel or an editable installation is built.

If compilation fails, the package is installed with its numpy implementation. `HEIMDALL_KERNELS=compiled` makes such a
failure an error, and `HEIMDALL_KERNELS=numpy` skips compilation. `CC` and `CFLAGS` apply as usual.
`python hatch_build.py` compiles into the checkout.
"""

import os
import platform
import runpy
import shlex
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from packaging.tags import platform_tags

PACKAGE: Final = "heimdall/dsp/kernels"
FOLDER: Final = Path(__file__).parent / PACKAGE
_X86_BUILDS: Final = {"avx2": ["-mavx2", "-mfma"]} if platform.machine().lower() in {"x86_64", "amd64"} else {}
BUILDS: Final[dict[str, list[str]]] = {"portable": [], **_X86_BUILDS}
"""Compiler flags for each build variant. `heimdall.dsp.kernels` imports the variant that suits the processor."""

# src/call.h refuses -ffast-math, because the checks for NaN must stay.
_FLAGS: Final = ["-std=gnu11", "-O3", "-fno-math-errno", "-fno-trapping-math", "-fno-signed-zeros"]
_WARNINGS: Final = ["-Wall", "-Wextra", "-Wshadow"]
_LIBRARY_FLAGS: Final = ["-shared", "-fPIC", "-fvisibility=hidden"]
_PLAIN_COMPLEX_PRODUCTS: Final = "-fcx-limited-range"
"""Compiler flag that makes complex multiplication skip the special cases for infinity, as numpy does.

Clang supports this flag from version 18.
"""


class BuildFailed(Exception):
    """The kernels cannot be compiled on this machine."""


def compile_kernels(target: Path, more_flags: Sequence[str] = ()) -> list[Path]:
    """Compile every CPU variant of the C kernels into a folder, and return the compiled files."""
    if os.name != "posix" or sys.maxsize < 1 << 32:
        raise BuildFailed("they need a 64-bit POSIX system")
    checksum = runpy.run_path(str(FOLDER / "checksum.py"))["source_checksum"]()
    command = [*_compiler_command(), *more_flags, f'-DSOURCE_CHECKSUM="{checksum}"']
    sources = sorted(map(str, FOLDER.glob("src/*.c")))

    def build(name: str) -> Path:
        library = target / f"_{name}.abi3.so"
        names = [f'-DMODULE_NAME="_{name}"', f"-DMODULE_INIT=PyInit__{name}"]
        _run([*command, *BUILDS[name], *names, *sources, "-lm", "-o", str(library)])
        if not library.exists():
            raise BuildFailed(f"{command[0]} wrote no library")
        return library

    with ThreadPoolExecutor() as pool:
        return list(pool.map(build, BUILDS))


def compile_if_possible(target: Path) -> list[Path]:
    """Compile the C kernels, unless `HEIMDALL_KERNELS=numpy` is set, and return the compiled files.

    If compilation fails, print the reason and return no files. With `HEIMDALL_KERNELS=compiled`, a failure is an error
    instead.
    """
    wanted = os.environ.get("HEIMDALL_KERNELS")
    if wanted == "numpy":
        return []
    try:
        return compile_kernels(target)
    except BuildFailed as error:
        if wanted == "compiled":
            raise
        sys.stderr.write(f"The C kernels were not built, so the built-in model will be slower: {error}\n")
        return []


def _compiler_command() -> list[str]:
    compiler = shlex.split(os.environ.get("CC") or "cc")
    flags = [*_FLAGS, *_WARNINGS, *_LIBRARY_FLAGS, "-isystem", sysconfig.get_path("include")]
    if sys.platform == "darwin":
        flags += ["-undefined", "dynamic_lookup"]
    if _accepts(compiler, _PLAIN_COMPLEX_PRODUCTS):
        flags.append(_PLAIN_COMPLEX_PRODUCTS)
    return [*compiler, *flags, *shlex.split(os.environ.get("CFLAGS", ""))]


def _accepts(compiler: list[str], flag: str) -> bool:
    try:
        _run([*compiler, flag, "-Werror", "-fsyntax-only", "-x", "c", os.devnull])
    except BuildFailed:
        return False
    return True


def _run(command: list[str]) -> None:
    try:
        ran = subprocess.run(command, capture_output=True, errors="replace", check=False)  # noqa: S603
    except OSError as error:
        raise BuildFailed(f"cannot run {command[0]}: {error.strerror}") from error
    if ran.returncode:
        raise BuildFailed(f"{command[0]} failed\n{ran.stderr}".strip())
    sys.stderr.write(ran.stderr)


class KernelsHook(BuildHookInterface):  # type: ignore[type-arg]  # Its parameters differ between versions.
    """Build hook that adds the compiled kernels to a wheel, and tags it for this platform and Python 3.11 or later."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Compile before hatchling collects the files."""
        if version == "editable":
            compile_if_possible(FOLDER)
            return
        self._folder = tempfile.TemporaryDirectory()  # It is removed with this hook.
        if libraries := compile_if_possible(Path(self._folder.name)):
            build_data["force_include"] |= {str(library): f"{PACKAGE}/{library.name}" for library in libraries}
            build_data["pure_python"] = False
            build_data["tag"] = f"cp311-abi3-{_platform_tag()}"


def _platform_tag() -> str:
    if sys.platform == "darwin":  # Installers know only major versions of macOS.
        return next(iter(platform_tags()))
    return sysconfig.get_platform().replace("-", "_").replace(".", "_")


if __name__ == "__main__":
    compile_if_possible(FOLDER)
