"""Create virtual environments for the competing frameworks, using the project's versions of numerical libraries."""

import hashlib
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
VENVS: Final = ROOT / "out" / "bench" / "venvs"
COMMON: Final = Path(__file__).resolve().parent / "recipe.txt"
LOCK: Final = ROOT / "requirements" / "dev.lock"
UV: Final = Path(sys.executable).with_name("uv")  # The peers' processes import this module, but not `deploy.local`.
TAIL_LINES: Final = 6
_STAMP: Final = ".installed"
# Important dependencies of the listed packages, which must also have the project's versions.
_FOLLOWING: Final = ("aiormq", "botocore", "hiredis")


class PeerUnavailable(Exception):
    """Raised when a competing framework cannot be installed on this machine."""


def install(venv: Path, requirements: Path) -> None:
    """Create a virtual environment, unless it exists with the same requirements.

    Versions in the framework's own requirements take precedence. All other packages use the project's versions.

    Args:
        venv: directory of the environment.
        requirements: the peer's requirements, installed together with the common ones.

    Raises:
        PeerUnavailable: the installation failed; the message contains the end of its output.
    """
    own = _names(requirements.read_text())
    pins = constrained(COMMON.read_text(), LOCK.read_text())
    constraints = "\n".join(pin for pin in pins if pin.partition("==")[0] not in own)
    wanted = f"{constraints}\n{COMMON.read_text()}\n{requirements.read_text()}"
    digest = hashlib.sha256(wanted.encode()).hexdigest()
    stamp = venv / _STAMP
    if stamp.exists() and stamp.read_text() == digest:
        return
    shutil.rmtree(venv, ignore_errors=True)
    _run(sys.executable, "-m", "venv", "--without-pip", str(venv))
    given = venv / "constraints.txt"
    given.write_text(constraints + "\n")
    python = str(venv / "bin" / "python")
    _run(str(UV), "pip", "install", "--quiet", "--python", python, "-c", str(given), "-r", str(requirements))
    stamp.write_text(digest)


def constrained(requirements: str, lock: str) -> list[str]:
    """Find the locked versions of the packages in the requirements.

    Returns:
        Lines `name==version`, with the lock's environment marker if there is one: a package may have several versions,
        each for some releases of Python.
    """
    pins = re.findall(r"^([A-Za-z0-9._-]+)(?:\[[^\]]*\])?(==[^\\\n]*[^\\\s])", lock, re.MULTILINE)
    wanted = (*_names(requirements), *_FOLLOWING)
    return [f"{name}{pin}" for package in wanted for name, pin in pins if name == package]


def _names(requirements: str) -> list[str]:
    lines = [line for line in requirements.splitlines() if line and line[0] not in "#-"]
    return [re.split(r"[\[<>=!~ ]", line, maxsplit=1)[0] for line in lines]


def _run(*argv: str) -> None:
    done = subprocess.run(argv, cwd=ROOT, check=False, capture_output=True, text=True)
    if done.returncode != 0:
        raise PeerUnavailable(f"{Path(argv[0]).name} {argv[1]} failed: {without_addresses(done.stdout + done.stderr)}")


def without_addresses(output: str) -> str:
    """The last lines of an installer's output as a single line, without addresses of package mirrors."""
    lines = [line.strip() for line in output.splitlines() if line.strip()]
    return re.sub(r"\w+://\S+", "(address)", " ".join(lines[-TAIL_LINES:]))
