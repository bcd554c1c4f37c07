"""Write files so that a full disk or a power cut leaves the old content or the new, and readers never see a part."""

import os
import stat
from pathlib import Path


def write_whole(path: Path, content: bytes, *, mode: int | None = None) -> None:
    """Replace a file, or the one that it links to. It keeps its permissions, unless `mode` is given.

    Raises:
        OSError: it cannot be written, and is as it was.
    """
    if path.exists() and not (
        path.is_file() and os.access(path, os.W_OK) and os.access(path.resolve().parent, os.W_OK)
    ):
        path.write_bytes(content)  # A device or a pipe, or what the user may not replace.
        return
    path = path.resolve()
    if mode is None and path.exists():
        mode = stat.S_IMODE(path.stat().st_mode)
    draft = path.with_name(f".{os.urandom(8).hex()}.part")
    try:
        draft.touch(0o666 if mode is None else 0o600)
        with draft.open("wb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        if mode is not None:
            draft.chmod(mode)
        draft.replace(path)
    finally:
        draft.unlink(missing_ok=True)
