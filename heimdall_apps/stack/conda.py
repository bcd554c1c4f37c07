"""Download a program from conda-forge into the user's cache folder, without needing root privileges or conda.

`deploy/local/venv.sh` also gets the project's Python this way, with nothing installed but py-rattler.
"""

import asyncio
import fcntl
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Final

from heimdall_apps.stack.errors import MissingProgram

CHANNEL: Final = "conda-forge"
VERSIONS: Final = {"rabbitmq-server": "4.2.5", "redis-server": "8.8.0", "seaweedfs": "4.18"}
"""The version of each package. SeaweedFS is the S3 server of the tests."""
_COMPLETE: Final = ".complete"
_CHILD: Final = (sys.executable, "-P", "-c", f"import sys, {__name__} as conda; conda.download(*sys.argv[1:])")
_UNQUOTED: Final = {
    "rabbitmq-env": {
        r"`dirname \$SCRIPT_PATH`": '$(dirname "$SCRIPT_PATH")',
        r"^\. (\$\{RABBITMQ_SCRIPTS_DIR\}/rabbitmq-defaults)": r'. "\1"',
    },
    "rabbitmq-defaults": {r"^SYS_PREFIX=/.*": 'SYS_PREFIX="$RABBITMQ_HOME/../.."'},
}
"""Regex replacements that make RabbitMQ's shell scripts work in paths with spaces, keyed by script name."""


def programs(package: str, version: str | None = None) -> Path:
    """Return the folder with a package's programs. The first call downloads them and prints a notice.

    Args:
        version: a release, or a series such as `3.14` for its latest release. By default, that in `VERSIONS`.

    Raises:
        MissingProgram: the package cannot be downloaded.
    """
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache").absolute()
    version = version or VERSIONS[package]
    prefix = cache / "heimdall" / "servers" / f"{package}-{version}"
    if not (prefix / _COMPLETE).exists():
        try:
            _install_once(package, version, prefix)
        except OSError as error:
            raise MissingProgram(f"{package} could not be downloaded from {CHANNEL} to {prefix}: {error}") from error
    return prefix / "bin"


def rabbitmq_scripts(programs: Path) -> Path:
    """Patch RabbitMQ's scripts to work in any folder, and return their directory.

    Conda's wrapper scripts are bypassed because they break if the cache is moved.
    """
    scripts = programs.parent / "lib/rabbitmq/sbin"
    for name, mends in _UNQUOTED.items():
        text = mended = (scripts / name).read_text()
        for pattern, replacement in mends.items():
            mended = re.sub(pattern, replacement, mended, flags=re.MULTILINE)
        if mended != text:  # Replaced in one step, because another process may be running it.
            draft = Path(shutil.copy(scripts / name, scripts / f"{name}.{os.getpid()}"))
            draft.write_text(mended)
            draft.replace(scripts / name)
    return scripts


def _install_once(package: str, version: str, prefix: Path) -> None:
    """Install a package unless another process has already done so.

    The download runs in a child process. Otherwise rattler's threads would keep writing to deleted folders after
    Ctrl-C.
    """
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with (prefix.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (prefix / _COMPLETE).exists():
            return
        _remove_unfinished(prefix)  # What a power cut has left.
        command = [*_CHILD, package, version, str(prefix)]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, pass_fds=[lock.fileno()]) as child:
            try:
                cause = child.communicate()[0].strip()
                if child.returncode != 0:
                    raise OSError(cause or f"the download ended with code {child.returncode}")
                (prefix / _COMPLETE).touch()
            finally:
                child.kill()
                child.wait()
                _remove_unfinished(prefix)


def _remove_unfinished(prefix: Path) -> None:
    for folder in (*prefix.parent.glob("tmp*"), prefix):
        if not (folder / _COMPLETE).exists():
            shutil.rmtree(folder, ignore_errors=True)


def download(package: str, version: str, prefix: str) -> None:
    """Install a package in the child process. On failure, print the cause and exit with code 1."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The parent ends it.
    try:
        asyncio.run(_install(package, version, Path(prefix), Path(prefix).with_name("tmp")))
    except Exception as error:  # rattler's exceptions have no common base.
        print(*str(error).rpartition("Caused by:")[2].split())  # The first cause of a chain.
        raise SystemExit(1) from error


async def _install(package: str, version: str, prefix: Path, downloads: Path) -> None:
    import rattler  # noqa: PLC0415 - of the extra `up`, and only needed once

    records = await rattler.solve(
        [CHANNEL],
        [f"{package} {version}.*"],
        gateway=rattler.Gateway(cache_dir=downloads / "index"),
        virtual_packages=rattler.VirtualPackage.detect(),
        channel_relations="disabled",
    )
    size_mb = sum(record.size or 0 for record in records) / 1e6
    print(
        f"downloading {package} {version} from {CHANNEL}, once: "
        f"{len(records)} packages, {size_mb:.0f} MB, into {prefix}",
        file=sys.stderr,
        flush=True,
    )
    await rattler.install(records, prefix, cache_dir=downloads / "packages", execute_link_scripts=False)
