"""Download a server from conda-forge into the user's cache folder. It needs neither root nor conda."""

import asyncio
import fcntl
import os
import shutil
import sys
import tempfile
from pathlib import Path
from typing import Final

from worker.stack.errors import MissingProgram

CHANNEL: Final = "conda-forge"
VERSIONS: Final = {"rabbitmq-server": "4.2.5", "redis-server": "8.8.0"}
_COMPLETE: Final = ".complete"


def programs(package: str) -> Path:
    """The folder with a package's programs. The first call downloads them, and says so on standard error.

    Raises:
        MissingProgram: the package cannot be downloaded.
    """
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute()
    prefix = cache / "heimdall" / "servers" / f"{package}-{VERSIONS[package]}"
    if not (prefix / _COMPLETE).exists():
        try:
            _install_once(package, prefix)
        except Exception as error:  # rattler's exceptions have no common base.
            cause = " ".join(str(error).rpartition("Caused by:")[2].split())  # The first cause of a chain.
            raise MissingProgram(f"{package} could not be downloaded from {CHANNEL} to {prefix}: {cause}") from error
    return prefix / "bin"


def _install_once(package: str, prefix: Path) -> None:
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with (prefix.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (prefix / _COMPLETE).exists():
            return
        shutil.rmtree(prefix, ignore_errors=True)  # What an interrupted download left.
        with tempfile.TemporaryDirectory(dir=prefix.parent, ignore_cleanup_errors=True) as downloads:
            asyncio.run(_install(package, prefix, Path(downloads)))
        (prefix / _COMPLETE).touch()


async def _install(package: str, prefix: Path, downloads: Path) -> None:
    import rattler  # noqa: PLC0415 - of the extra `up`, and only needed once

    records = await rattler.solve(
        [CHANNEL],
        [f"{package} =={VERSIONS[package]}"],
        gateway=rattler.Gateway(cache_dir=downloads / "index"),
        virtual_packages=rattler.VirtualPackage.detect(),
        channel_relations="disabled",
    )
    size_mb = sum(record.size or 0 for record in records) / 1e6
    print(
        f"downloading {package} {VERSIONS[package]} from {CHANNEL}, once: "
        f"{len(records)} packages, {size_mb:.0f} MB, into {prefix}",
        file=sys.stderr,
        flush=True,
    )
    await rattler.install(records, prefix, cache_dir=downloads / "packages", execute_link_scripts=False)
