"""Choose the data folder that the current RabbitMQ version can open, upgrading older data if possible.

A RabbitMQ release series, such as 4.2, can open its own data and upgrade the data of some earlier series. It may
corrupt other data. Each folder therefore records the version that wrote it, and a failed upgrade is restored from a
backup.
"""

import re
import secrets
import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from heimdall_apps.stack.errors import StartFailed
from heimdall_apps.stack.kept.folder import write_private
from heimdall_apps.stack.server import Home

LOG: Final = "rabbitmq.log"
_VERSION: Final = "version"
_NAME: Final = re.compile(r"[0-9a-f]{12}")
"""Pattern of the generated names of node data folders. Folders that the user has renamed are ignored."""
_BEFORE_UPGRADE: Final = "data.before-upgrade"
_DATA_DIRECTORY: Final = re.compile(r'\bdata_dir =>\s*"(/[ -~]*)/data/heimdall@localhost/')
_LOSS: Final = "That loses waiting jobs and dead letters, but no results or models."
_STARTING: Final = re.compile(r"Starting RabbitMQ (\d+\.\d+\S*)")
_UNKNOWN: Final = "0.0"
"""Version number assumed for a data folder that was written by an unknown RabbitMQ version.

The number is lower than any real version, so the folder is backed up before use, as for an upgrade.
"""


def series(version: str) -> tuple[int, ...]:
    """Return the major and minor numbers of a version string."""
    return tuple(map(int, re.findall(r"\d+", version)[:2]))


@dataclass(frozen=True)
class Queues:
    """A folder with a node's data, and the version of RabbitMQ that last opened it."""

    folder: Path
    version: str


def kept_queues(directory: Path) -> list[Queues]:
    """Return the existing RabbitMQ data folders, most recently used first."""
    folders = sorted({data.parent for data in directory.glob("*/data*") if _NAME.fullmatch(data.parent.name)})
    folders.sort(key=lambda folder: (folder / LOG if (folder / LOG).exists() else folder).stat().st_mtime, reverse=True)
    return [Queues(folder, _version(folder)) for folder in folders]


def _version(folder: Path) -> str:
    if (folder / _VERSION).exists():
        return (folder / _VERSION).read_text()
    found = _STARTING.search((folder / LOG).read_text(errors="replace")) if (folder / LOG).exists() else None
    return found[1] if found else _UNKNOWN


@contextmanager
def with_queues[Node](
    home: Home, version: str, node_in: Callable[[Path], AbstractContextManager[Node]]
) -> Iterator[Node]:
    """Run a RabbitMQ node with a data folder that is compatible with it, and report any unused data folders.

    Args:
        version: the version of RabbitMQ to run.
        node_in: runs a node in the given folder.

    Raises:
        StartFailed: the message says what to do if the data is the cause.
    """
    kept = kept_queues(home.directory)
    for queues in kept:
        _restore(queues.folder)  # After a power cut during an upgrade.
        write_private(queues.folder / _VERSION, queues.version)  # The log may be the only record, and is replaced.
    folder = next((candidate.folder for candidate in kept if series(candidate.version) == series(version)), None)
    earlier = next((candidate for candidate in kept if series(candidate.version) < series(version)), None)
    with ExitStack() as exits:
        if folder is not None:
            _check_place(folder)
            node = _reopened(exits, node_in(folder), folder)
        elif earlier is not None and (upgraded := _upgraded(exits, node_in(earlier.folder), earlier, version)):
            (node, backup), folder = upgraded, earlier.folder
            home.tell(f"RabbitMQ {version} has taken over the queues; their backup {backup} can be deleted")
        else:
            folder = home.directory / secrets.token_hex(6)
            (folder / "data").mkdir(parents=True)
            write_private(folder / _VERSION, version)
            node = exits.enter_context(node_in(folder))
        write_private(folder / _VERSION, version)
        for other in kept:
            if other.folder != folder:
                home.tell(_left_behind(other, folder, version))
        yield node


def _reopened[Node](exits: ExitStack, node: AbstractContextManager[Node], folder: Path) -> Node:
    try:
        return exits.enter_context(node)
    except StartFailed as error:
        raise StartFailed(
            f"{error.headline}; see {folder / LOG}\nIf its data is damaged, as after a power cut or a full disk, "
            f"rename the folder {folder}, and start again. {_LOSS}"
        ) from error


def _upgraded[Node](
    exits: ExitStack, node: AbstractContextManager[Node], earlier: Queues, version: str
) -> tuple[Node, Path] | None:
    """Back up data written by an older RabbitMQ version, then start the node to upgrade that data.

    Returns:
        The node and the backup's path, or None if the node failed to start. In that case the data is restored.
    """
    folder = earlier.folder
    _check_place(folder)
    shutil.rmtree(folder / "copying", ignore_errors=True)
    shutil.copytree(folder / "data", folder / "copying").rename(folder / _BEFORE_UPGRADE)
    try:
        started = exits.enter_context(node)
    except BaseException as error:
        _restore(folder)
        if isinstance(error, StartFailed):
            return None
        raise
    backup = (folder / _BEFORE_UPGRADE).rename(folder / f"before-{version}")
    return started, backup


def _restore(folder: Path) -> None:
    if (folder / _BEFORE_UPGRADE).exists():
        shutil.rmtree(folder / "data", ignore_errors=True)
        (folder / _BEFORE_UPGRADE).rename(folder / "data")


def _check_place(folder: Path) -> None:
    """Reject a data folder that was moved or copied, if its quorum queues record their original path.

    RabbitMQ 3.10 records that path. The node would start, but disconnect any client that uses such a queue.
    """
    for config in folder.glob("data/*/quorum/*/*/config"):
        found = _DATA_DIRECTORY.search(config.read_text(errors="replace"))
        if found and not (Path(found[1]).exists() and folder.samefile(found[1])):
            raise StartFailed(
                f"the folder {folder} has been moved, and RabbitMQ can open its queues only at their original path, "
                f"{found[1]}. Make that path a symbolic link to the folder. Alternatively, rename the folder to start "
                f"without the queues. {_LOSS}"
            )


def _left_behind(other: Queues, used: Path, version: str) -> str:
    if series(other.version) == series(version):
        remedy = f"rename the folder {used}, and start again"
    else:
        named = "the RabbitMQ that wrote them" if other.version == _UNKNOWN else f"RabbitMQ {other.version}"
        remedy = f"choose the --servers value that provides {named}"
    return (
        f"{other.folder} may hold waiting jobs and dead letters that this RabbitMQ {version} does not use. To get "
        f"them back, {remedy}. If you do not need them, delete the folder that holds them."
    )
