"""Keep a command's output from destroying its measurements."""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

import orjson

from heimdall.errors import CaptureError
from heimdall.inputs.files.formats import has_recording_suffix
from heimdall.inputs.files.readers.hints import PORTAPACK_SUFFIXES
from heimdall.inputs.files.readers.raw_iq import STDIN
from heimdall.inputs.files.sidecars import expanded, sibling
from heimdall.inputs.files.sigmf.metadata import META_SUFFIX


def refuse_overwriting(output: Path, inputs: Iterable[str | Path], option: str, own_suffix: str = "") -> None:
    """Raise CaptureError if `output` is one of the inputs under any name, belongs to one, or is any other recording.

    The last case covers the members of folders and collections, and `--out *.wav`, which takes the first recording.

    Args:
        inputs: the recordings and timestamps that the command reads: files, folders, patterns or `-`.
        option: the option that names the output.
        own_suffix: the suffix of the files that the command writes, if recordings can have it too.
    """
    if not output.is_file():
        return
    target, suffix = output.stat(), output.resolve().suffix.lower()
    is_recording = suffix != own_suffix and has_recording_suffix(output.resolve())
    if is_recording or any(os.path.samestat(target, status) for status in _statuses(inputs)):
        what = "a recording" if is_recording else "the measurements that the command reads"
        raise CaptureError(f"{option} {output}: this would overwrite {what}: choose another name")


def _statuses(inputs: Iterable[str | Path]) -> Iterator[os.stat_result]:
    for name in expanded(inputs):
        for file in [0] if name == STDIN else _with_companions(Path(name)):
            with suppress(OSError, ValueError):  # Reading it reports that.
                yield os.stat(file)  # noqa: PTH116 - it may be a descriptor


def _with_companions(path: Path) -> Iterator[Path]:
    """Yield a recording's file, and the files that may hold its metadata or its samples."""
    yield path
    if not path.is_file():
        return
    yield path.with_name(f"{path.name}.hdr")
    if path.suffix == ".hdr":
        yield path.with_suffix("")
    if path.suffix.lower() in PORTAPACK_SUFFIXES:
        yield sibling(path, ".txt")
    if path.suffix.lower() == META_SUFFIX:
        with suppress(OSError, ValueError, LookupError, TypeError):
            yield path.parent / orjson.loads(path.read_bytes())["global"]["core:dataset"]
