"""`make windows`: run the client's tests in Python for Windows, with Wine. Needs root on Debian, and micromamba."""

import os
import sys
from pathlib import Path
from typing import Final

from deploy.local import debian
from deploy.local.command import program_here, run_command
from deploy.local.matrix import inside, roots
from heimdall_apps.stack.errors import LocalStackError

ROOT: Final = Path(__file__).resolve().parents[2]
SUITE: Final = "trixie"
"""The first Debian release whose version of Wine can run NumPy and pydantic."""
PYTHON: Final = "3.14"
EXTRAS: Final = "gateway,hdf5,map,model,plots,redis,s3,worker"
_TESTING: Final = ("hypothesis", "psutil", "pytest", "pytest-asyncio", "pytest-timeout", "trustme")
_FOLDER: Final = "opt/windows"
_LOG: Final = ROOT / "out/windows/test.log"
_LIMIT_S: Final = 1800.0
_ENVIRONMENT: Final = {
    "WINEDEBUG": "-all",
    "WINEDLLOVERRIDES": "ucrtbase=n,b",  # Microsoft's, from the Python package; Wine's has no complex numbers.
    "PYTHONDONTWRITEBYTECODE": "1",
}
_COMMAND: Final = f"""
command -v wine > /dev/null || {{ apt-get update && apt-get install -y --no-install-recommends wine wine64; }} || exit
wine /{_FOLDER}/python.exe -m pytest -q -p no:cacheprovider --timeout 120 @tests/portable.txt
"""


def main() -> int:
    """Run the command."""
    return run_command(_run)


def _run() -> int:
    if os.geteuid() != 0:
        raise LocalStackError("creating and entering a root directory needs root: run this as root")
    root = roots.make(SUITE)
    roots.configure(root)
    commit = roots.copy_tree(ROOT, root)
    _install(root / _FOLDER)
    print(f"running the client's tests of {commit[:12]}; the log is {_LOG}", flush=True)
    code, _ = inside.run(root, f"/{roots.TREE}", _COMMAND, _ENVIRONMENT, log=_LOG, limit_s=_LIMIT_S)
    print(_LOG.read_text("utf-8", errors="replace").rstrip().rpartition("\n")[2])
    return 0 if code == 0 else 1


def _install(folder: Path) -> None:
    """Install Python for Windows, and the client with the locked versions of its dependencies."""
    if not (folder / "python.exe").exists():
        conda = ["micromamba", "create", "--yes", "--quiet", "--platform", "win-64", "--channel", "conda-forge"]
        debian.run([*conda, "--prefix", str(folder), f"python={PYTHON}"], timeout_s=_LIMIT_S)
    uv = [program_here("uv"), "pip", "install", "--quiet"]
    where = ["--python-platform", "windows", "--python-version", PYTHON, "--target", str(folder / "Lib/site-packages")]
    what = ["--constraint", "requirements/dev.lock", f".[{EXTRAS}]", *_TESTING]
    debian.run([*uv, *where, *what], timeout_s=_LIMIT_S, cwd=ROOT)


if __name__ == "__main__":
    sys.exit(main())
