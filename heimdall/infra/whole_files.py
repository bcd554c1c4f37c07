"""Write files safely: keep the old content on failure, and preserve links, ownership and permissions."""

import errno
import os
import re
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

_DESCRIPTOR: Final = re.compile(r"(?:/dev|/proc/(?P<process>\d+))/fd/(?P<number>\d+)")
_NOT_REPLACEABLE: Final = frozenset(
    {errno.EACCES, errno.EPERM, errno.EROFS, errno.EBUSY, errno.EXDEV, errno.EINVAL, errno.ENOTSUP}
)
"""Error numbers which mean that a file cannot be replaced atomically, and must be overwritten in place.

They occur if the folder is read-only, the file is a mount point, or its owner or attributes cannot be copied.
"""
_HEAD_BYTES: Final = 1 << 20
"""As much of a file is read to tell its kind. A contract may begin with a long list of receivers."""


def holds_something_else(path: Path, own: bytes) -> bool:
    """Return whether replacing a file would lose anything but an earlier output of the same kind.

    Args:
        own: a regular expression that is found near the start of every such output.
    """
    if not path.is_file():
        return False
    with suppress(OSError), path.open("rb") as file:  # Writing it reports that.
        head = file.read(_HEAD_BYTES)
        return bool(head) and re.search(own, head) is None
    return False


def write_whole(path: Path, content: bytes, *, mode: int | None = None) -> None:
    """Write a file, following symbolic links. Keep its owner and, unless `mode` is given, its permissions.

    The file is replaced atomically, so that it is never left half written, even by a power cut. Where a replacement
    would break a link, as with a hard link or a bind mount, it is overwritten in place instead. A device, a pipe or
    an open descriptor such as `/dev/stdout` is written to as a stream.

    Raises:
        OSError: it cannot be written. A regular file keeps its old content.
    """
    if not path.exists():
        replace_whole(path.resolve(), content, mode=mode)
    elif not (path.is_file() and os.access(path, os.R_OK | os.W_OK)):
        path.write_bytes(content)
    elif (descriptor := _descriptor_behind(path)) is not None:
        with open(descriptor, "wb", closefd=False) as stream:
            stream.write(content)
    elif path.stat().st_nlink > 1:
        _overwrite(path, content, mode)
    else:
        try:
            replace_whole(path.resolve(), content, mode=mode, rights_of=path)
        except OSError as error:
            if error.errno not in _NOT_REPLACEABLE:
                raise
            _overwrite(path, content, mode)


def _descriptor_behind(path: Path) -> int | None:
    """Return the file descriptor that a path such as `/dev/stdout` refers to in this process, or None."""
    path = path.parent.resolve() / path.name
    match = _DESCRIPTOR.fullmatch(str(path))
    if match and match["process"] in {None, str(os.getpid())}:
        return int(match["number"])
    return _descriptor_behind(path.parent / path.readlink()) if path.is_symlink() else None


def replace_whole(path: Path, content: bytes, *, mode: int | None = None, rights_of: Path | None = None) -> None:
    """Put a new file under a name atomically, in place of whatever has that name.

    Args:
        mode: its permissions. By default, the umask decides.
        rights_of: a file whose owner and permissions it gets.

    Raises:
        OSError: it cannot be written.
    """
    draft = path.with_name(f".{os.urandom(8).hex()}.part")
    try:
        draft.touch(0o666 if rights_of is None and mode is None else 0o600)
        with draft.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        if rights_of is not None:
            _copy_access_rights(rights_of, draft)
        if mode is not None:
            draft.chmod(mode)
        draft.replace(path)
    finally:
        with suppress(OSError):  # It has been renamed, or was never created.
            draft.unlink()


def _copy_access_rights(original: Path, draft: Path) -> None:
    """Copy owner, permissions and extended attributes, which hold access control lists."""
    wanted, present = original.stat(), draft.stat()
    if sys.platform != "win32" and (wanted.st_uid, wanted.st_gid) != (present.st_uid, present.st_gid):
        os.chown(draft, wanted.st_uid, wanted.st_gid)
    if sys.platform == "linux":
        names = []
        with suppress(OSError):  # Not every file system has them.
            names = os.listxattr(original)
        for name in names:
            os.setxattr(draft, name, os.getxattr(original, name))
    draft.chmod(stat.S_IMODE(wanted.st_mode))


def _overwrite(path: Path, content: bytes, mode: int | None) -> None:
    if mode is not None:
        path.chmod(mode)
    old_content = path.read_bytes()
    try:
        _write_from_start(path, content)
    except OSError:
        _write_from_start(path, old_content)
        raise


def _write_from_start(path: Path, content: bytes) -> None:
    """Overwrite a file in place, and truncate it last, so that the old content can be restored on a full disk."""
    with path.open("r+b") as file:
        file.write(content)
        file.truncate()
        os.fsync(file.fileno())
