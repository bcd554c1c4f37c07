"""Combine single-channel files, such as those of several KiwiSDRs, into one scene."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from heimdall.errors import CaptureError
from heimdall.files.alignment import Aligned, shared_spans
from heimdall.files.reading import MILLISECOND_NS, ReadOptions
from heimdall.files.recording import StoredRecording
from heimdall.files.sources import Source, open_sources
from heimdall.wire.geo import Receiver


def is_one_scene(paths: Sequence[Path], options: ReadOptions) -> bool:
    """Whether several files form one scene: each has one channel and lists no samples, and there are enough receivers.

    Raises:
        CaptureError: a file cannot be opened.
    """
    if len(paths) < 2 or len(paths) > len(options.receivers):  # noqa: PLR2004 - several
        return False
    if not _are_single(paths, replace(options, receivers=())):
        return False
    # Raw IQ has one channel per receiver, unless the names or the number of files say that it has one per file.
    named = any(_named_in(path.name.lower(), options.receivers) for path in paths)
    return named or len(paths) == len(options.receivers) or _are_single(paths, options)


def open_together(paths: Sequence[Path], options: ReadOptions) -> list[Aligned]:
    """Open single-channel files as one scene, with one entry for each time span that all share.

    Args:
        paths: the files.
        options: with one receiver per file. Receivers are matched by their id in the file name, otherwise by order.

    Raises:
        CaptureError: a file is not valid, the files do not overlap in time, or the receivers cannot be matched.
    """
    opened = [_captures(path, replace(options, receivers=())) for path in paths]
    names = [captures[0].title for captures in opened]
    receivers = _in_order(names, options.receivers)
    title = f"{names[0]} and {len(names) - 1} more"
    spans, left_out = shared_spans(Path(title), opened)
    notes = [*_coarse_starts(opened), *(note for captures in opened for note in captures[0].notes)]
    named = ", ".join(f"{name} is {one.id}" for name, one in zip(names, receivers, strict=True))
    stem = paths[0].stem
    return [
        Aligned(
            name=f"{stem}.{index}" if len(spans) > 1 else stem,
            title=title,
            files=tuple(file for captures in opened for file in captures[0].files),
            streams=span.streams,
            start_ns=span.start_ns,
            end_ns=span.end_ns,
            receivers=receivers,
            index=index,
            notes=tuple([f"{named}; each file is read as one channel", *notes, *left_out] if index == 0 else ()),
        )
        for index, span in enumerate(spans)
    ]


def _are_single(paths: Sequence[Path], options: ReadOptions) -> bool:
    sources: Iterator[Source] = (one for path in paths for one in open_sources(path, options))
    return all(isinstance(one, StoredRecording) and one.channels == 1 and not one.windows for one in sources)


def _captures(path: Path, options: ReadOptions) -> list[StoredRecording]:
    return [one for one in open_sources(path, options) if isinstance(one, StoredRecording)]


def _coarse_starts(opened: Sequence[Sequence[StoredRecording]]) -> list[str]:
    """A note about start times such as those from file names; only receivers started by GPS begin exactly then."""
    coarse = [captures[0].title for captures in opened if (captures[0].start_ns or 0) % MILLISECOND_NS == 0]
    what = "the start time is a whole millisecond; to locate by time of arrival, it must be right to the microsecond"
    return [f"{', '.join(coarse)}: {what}"] if coarse else []


def _in_order(names: Sequence[str], receivers: Sequence[Receiver]) -> tuple[Receiver, ...]:
    """The receiver of each file, in the order of the files."""
    named = [_named_in(name.lower(), receivers) for name in names]
    if all(len(found) == 1 for found in named):
        chosen = tuple(found[0] for found in named)
        if len({one.id for one in chosen}) == len(names):
            return chosen
    if any(named) or len(names) != len(receivers):
        ids = ", ".join(one.id for one in receivers)
        what = f"{len(names)} files, {len(receivers)} receivers: each file's name must contain the id of one receiver"
        raise CaptureError(f"{', '.join(names)}: {what} ({ids}), or none of them, with one receiver per file")
    return tuple(receivers)


def _named_in(name: str, receivers: Sequence[Receiver]) -> list[Receiver]:
    """The receivers whose ids a file name contains, except those whose id is only a part of another: R1 in R10."""
    ids = {one.id.lower() for one in receivers if one.id.lower() in name}
    whole = {one for one in ids if not any(one in other for other in ids - {one})}
    return [one for one in receivers if one.id.lower() in whole]
