"""Create, cache and configure the Debian root file systems in which the compatibility tests run."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

from deploy.local import debian

FOLDER_VARIABLE: Final = "HEIMDALL_ROOTS"
"""Environment variable naming the folder of the root file systems (default: `heimdall/roots` in the user's cache)."""

PACKAGES: Final = ("ca-certificates", "git", "make", "procps", "util-linux")
"""The Debian packages that README.md lists as prerequisites.

RabbitMQ and Redis are not included, because the first test step installs them.
"""

PYTHON: Final = "opt/python"
"""Path of conda-forge's Python inside each root file system. Debian 12 and 13 have only older versions."""

TREE: Final = "srv/heimdall"
"""Path of the project's checkout inside each root file system."""

_COPIED: Final = (
    *("/etc/resolv.conf", "/etc/hosts", "/etc/ssl/certs/ca-certificates.crt", "/etc/pip.conf", "/etc/npmrc"),
    *("/etc/apt/apt.conf", "/etc/apt/auth.conf"),
)
_COPIED_FROM_HOME: Final = (".config/pip/pip.conf", ".pip/pip.conf", ".npmrc")
_APT_REACHES: Final = re.compile(r"Acquire::(https?|Retries|ForceIPv4|Check-Valid-Until)\b.*")
"""Pattern of the apt settings needed to reach the mirror. `Check-Valid-Until` is included for snapshot mirrors."""
_GIT_TIMEOUT_S: Final = 300
_INSTALL_TIMEOUT_S: Final = 900


def folder() -> Path:
    """Folder of the root file systems."""
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    return Path(os.environ.get(FOLDER_VARIABLE) or cache / "heimdall/roots")


def make(suite: str) -> Path:
    """Create the root file system of a Debian release, unless it exists. This takes several minutes.

    Raises:
        LocalStackError: it cannot be created.
    """
    root = folder() / suite
    if not root.exists():
        unfinished = root.with_suffix(".part")
        shutil.rmtree(unfinished, ignore_errors=True)
        unfinished.parent.mkdir(parents=True, exist_ok=True)
        debian.bootstrap(suite, unfinished, PACKAGES)
        _install_python(unfinished)
        unfinished.rename(root)
    return root


def _install_python(root: Path) -> None:
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    where = ["--prefix", str(root / PYTHON), "--relocate-prefix", f"/{PYTHON}"]
    what = ["--channel", "conda-forge", f"python={version}"]
    debian.run(["micromamba", "create", "--yes", "--quiet", *where, *what], timeout_s=_INSTALL_TIMEOUT_S)
    (root / f"usr/local/bin/python{version}").symlink_to(f"/{PYTHON}/bin/python{version}")


def configure(root: Path) -> None:
    """Copy this machine's package registry settings into a root file system."""
    home = Path.home()
    for source in (*map(Path, _COPIED), *(home / name for name in _COPIED_FROM_HOME)):
        if source.is_file():
            inside = source if source.is_relative_to("/etc") else Path("/root") / source.relative_to(home)
            _copy(source, root / inside.relative_to("/"))
    output = debian.run(["apt-config", "dump"], timeout_s=_GIT_TIMEOUT_S)
    lines = [line for line in output.splitlines() if _APT_REACHES.fullmatch(line)]
    (root / "etc/apt/apt.conf.d/90machine").write_text("\n".join([*lines, ""]))


def copy_tree(source: Path, root: Path) -> str:
    """Check out the project's last commit inside a root file system, keeping ignored files such as .venv.

    Returns:
        The commit.

    Raises:
        LocalStackError: git failed.
    """
    tree = root / TREE
    if not (tree / ".git").exists():
        tree.mkdir(parents=True, exist_ok=True)
        _git("init", "--quiet", tree=tree)
    _git("fetch", "--quiet", str(source), "HEAD", tree=tree)
    _git("reset", "--quiet", "--hard", "FETCH_HEAD", tree=tree)
    _git("clean", "--quiet", "-ffd", tree=tree)
    return _git("rev-parse", "HEAD", tree=tree)


def uncommitted(source: Path) -> bool:
    """Whether the working tree differs from the last commit."""
    done = subprocess.run(["git", "diff", "--quiet", "HEAD"], check=False, cwd=source, timeout=_GIT_TIMEOUT_S)
    return done.returncode != 0


def _copy(source: Path, target: Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    target.unlink(missing_ok=True)  # Copying to a symbolic link of the root would write outside of it.
    shutil.copy2(source, target)


def _git(*words: str, tree: Path) -> str:
    return debian.run(["git", *words], timeout_s=_GIT_TIMEOUT_S, cwd=tree)
