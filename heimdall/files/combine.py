"""Decide which files form one scene, such as those of several KiwiSDRs, and combine them."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import combinations, compress, pairwise
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.files.alignment import (
    Aligned,
    align,
    has_exact_time,
    no_common_time,
    other_time_scale,
    overlap,
)
from heimdall.files.notes import LeftOut, Routine
from heimdall.files.readers.kiwi import UnknownWeek
from heimdall.files.reading import ReadOptions
from heimdall.files.recording import StoredCapture, joined
from heimdall.files.sources import Source, all_with_options, open_sources
from heimdall.files.spans import ENOUGH_RECEIVERS
from heimdall.receivers.listed import clock_of, names_of
from heimdall.receivers.names import named_in
from heimdall.text.instants import write_instant
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import MAX_CHANNELS

_Captures = list[StoredCapture]
"""The captures of one file or of one receiver, each with one channel."""
_OWN_FILE: Final = "each receiver needs a recording of its own"


def open_scenes(paths: Sequence[Path], options: ReadOptions) -> list[Source]:
    """Open files as one scene if they form one, otherwise each for itself.

    Raises:
        CaptureError: a file is not valid, or the files of a scene do not fit together.
    """
    return [*(open_as_scene(paths, options) or (source for path in paths for source in open_sources(path, options)))]


def open_as_scene(paths: Sequence[Path], options: ReadOptions) -> list[Aligned]:
    """Open each time span that the files of a scene share; empty if they form no scene.

    They form one if each has one channel and lists no samples to locate, and either `options` has several receivers,
    or the files state at least three positions and overlap in time.

    Raises:
        CaptureError: a file is not valid, or the files of a scene do not fit together.
    """
    files = _single_channels(paths, options) if paths[1:] and len(options.receivers) != 1 else []
    if not files[1:]:
        return []
    if options.receivers and not _is_one_per_receiver(files, options):
        return []
    _refuse_repeats(paths, files)
    return _together(files, options) if options.receivers else _by_own_positions(files, options)


def is_one_scene(paths: Sequence[Path], options: ReadOptions) -> bool:
    """Whether `open_as_scene` combines the files; raises what it raises."""
    return bool(open_as_scene(paths, options))


def open_together(paths: Sequence[Path], options: ReadOptions) -> list[Aligned]:
    """Like `open_as_scene`, but raises CaptureError if the files form no scene."""
    if spans := open_as_scene(paths, options):
        return spans
    raise CaptureError(f"{', '.join(path.name for path in paths)}: not one file of one channel for each receiver")


def as_one_channel(options: ReadOptions) -> ReadOptions:
    """The options for opening one receiver's file, before it is combined with others."""
    return replace(options, receivers=(), capture=None, transmitter=None, band_hz=None)


def combined(files: Sequence[_Captures], options: ReadOptions, *, named: bool) -> list[Aligned]:
    """Combine files that are known to form a scene.

    Args:
        files: the captures of each, opened `as_one_channel`, with their receiver.
        options: what the user states about the transmitter.
        named: whether the receivers' ids tell them apart, and not only their positions.

    Raises:
        CaptureError: the files do not fit together.
    """
    return _aligned(files, [one[0].receivers[0] for one in files] if named else _own_receivers(files), options, "")


def _single_channels(paths: Sequence[Path], options: ReadOptions) -> list[_Captures]:
    """Open each recording once, as one channel; empty if one cannot be a part of a scene."""
    alone = as_one_channel(options)
    opened: dict[Path, _Captures] = {}
    undated: dict[Path, UnknownWeek] = {}
    for path in paths:
        try:
            sources = open_sources(path, alone)
        except UnknownWeek as error:
            undated[path] = error
            continue
        opened[path] = [one for one in sources if isinstance(one, StoredCapture)]
        if len(opened[path]) < len(sources) or not all(_may_be_a_stream(one, options) for one in opened[path]):
            return []
    dated = [captures[0] for captures in opened.values() if captures[0].start_ns is not None]
    for path, refusal in undated.items():
        if not dated:
            raise refusal
        about = replace(alone, capture_time=write_instant(dated[0].start_ns or 0, dated[0].title))
        opened[path] = [one for one in open_sources(path, about) if isinstance(one, StoredCapture)]
    # A shell's * names both files of a SigMF recording.
    return list({opened[path][0].files: opened[path] for path in paths}.values())


def _refuse_repeats(paths: Sequence[Path], files: Sequence[_Captures]) -> None:
    """Raise CaptureError if one file stands for two receivers. A repeat beside enough other files is harmless."""
    for one, other in combinations(files, 2):
        if one[0].files[-1].samefile(other[0].files[-1]):
            raise CaptureError(f"{one[0].files[0]} and {other[0].files[0]} are the same file; {_OWN_FILE}")
    repeated = [str(path) for path, count in Counter(paths).items() if count > 1]
    if repeated and len(files) < ENOUGH_RECEIVERS:
        raise CaptureError(f"{', '.join(repeated)}: the same file is given twice; {_OWN_FILE}")


def _may_be_a_stream(recording: StoredCapture, options: ReadOptions) -> bool:
    return recording.channels == 1 and not recording.windows and bool(options.receivers or recording.receivers)


def _is_one_per_receiver(files: Sequence[_Captures], options: ReadOptions) -> bool:
    """Raw IQ has one channel per receiver, unless the names or the number of files say that it has one per file."""
    named = _named(files, options.receivers)
    surplus = len(files) - len(options.receivers)
    several_each = (all(named) and _count(named) > 1) or _lacks_only_receivers(named, options.receivers)
    if surplus == 0 or several_each or (surplus < 0 and any(named)):
        return True
    return open_sources(files[0][0].files[0], replace(options, transmitter=None, band_hz=None))[0].channels == 1


def _named(files: Sequence[_Captures], receivers: Sequence[Receiver]) -> list[Receiver | None]:
    """The receiver that each file is named after; or its folder, if that tells more."""
    paths = [captures[0].files[0].absolute() for captures in files]
    by_file = named_in([path.stem for path in paths], receivers)
    shared = set(paths[0].parents).intersection(*(path.parents for path in paths))
    by_folder = named_in([" ".join(one.name for one in path.parents if one not in shared) for path in paths], receivers)
    return by_folder if all(by_folder) and _count(by_folder) > _count(by_file) else by_file


def _count(named: Sequence[Receiver | None]) -> int:
    return len({one.id for one in named if one is not None})


def _lacks_only_receivers(named: Sequence[Receiver | None], receivers: Sequence[Receiver]) -> bool:
    """Whether files without a receiver can be left out, because a calibration may have dropped theirs."""
    return _count(named) >= ENOUGH_RECEIVERS and any(map(clock_of, receivers))


def _together(files: Sequence[_Captures], options: ReadOptions) -> list[Aligned]:
    """Match files and the user's receivers by name, or else by order."""
    named = _named(files, options.receivers)
    matched = [one for one in named if one is not None]
    if len(matched) == len(files) and _count(named) > 1:
        return _aligned(files, matched, options, "")
    if not matched and len(files) == len(options.receivers):
        return _aligned(files, options.receivers, options, "no file is named after a receiver, so the order decides: ")
    unnamed = [captures[0].title for captures, one in zip(files, named, strict=True) if one is None]
    if _lacks_only_receivers(named, options.receivers):
        first, *others = _aligned(list(compress(files, named)), matched, options, "")
        notes = [LeftOut(f"{title}: left out: no receiver of the table is in its name", "files") for title in unnamed]
        return [replace(first, notes=(*first.notes, *notes)), *others]
    names = ", ".join(" or ".join(names_of(one)) for one in options.receivers)
    raise CaptureError(
        f"{', '.join(unnamed or [captures[0].title for captures in files])}: {len(files)} files, "
        f"{len(options.receivers)} receivers: each file's name must contain the id of one receiver ({names}), "
        "or none of them, with one receiver per file"
    )


def _by_own_positions(files: Sequence[_Captures], options: ReadOptions) -> list[Aligned]:
    """Combine files that state their positions, unless they look like the recordings of receivers that move."""
    if not all(captures[0].receivers for captures in files):
        return []
    positions = {captures[0].receivers[0].geolocation for captures in files}
    if not ENOUGH_RECEIVERS <= len(positions) <= MAX_CHANNELS:
        return []
    if (at_once := _most_at_once(files)) < ENOUGH_RECEIVERS:
        if at_once > 1 and _is_mistimed(files):
            raise no_common_time(_title(files), files)
        return []
    spans = _aligned(files, _own_receivers(files), options, "")
    return spans if any(len(span.ignored) < span.channels for span in spans) else []


def _is_mistimed(files: Sequence[_Captures]) -> bool:
    """Whether files of which only two overlap were evidently meant for one fix."""
    if any(one.start_ns is None for captures in files for one in captures):
        return False
    first, *others = (captures[0] for captures in files)
    return len(files) == ENOUGH_RECEIVERS or all(overlap(first, one) or other_time_scale(first, one) for one in others)


def _title(files: Sequence[_Captures]) -> str:
    return f"{files[0][0].title} and {len(files) - 1} more"


def _most_at_once(files: Sequence[_Captures]) -> int:
    """The largest number of captures that share an instant."""
    running: _Captures = []
    most = 0
    for one in sorted((one for captures in files for one in captures), key=lambda one: one.start_ns or 0):
        running = [one, *(other for other in running if overlap(one, other))]
        most = max(most, len(running))
    return most


def _own_receivers(files: Sequence[_Captures]) -> list[Receiver]:
    """The receiver that each file states. Files from one position at different times have the same."""
    latest: dict[str, StoredCapture] = {}
    receivers: dict[int, Receiver] = {}
    for index in sorted(range(len(files)), key=lambda index: files[index][0].start_ns or 0):
        first = files[index][0]
        own = first.receivers[0]
        there = [name for name, last in latest.items() if last.receivers[0].geolocation == own.geolocation]
        unique = f"{own.id[:56]}-{index + 1}" if own.id in latest else own.id  # Equal names in different folders.
        name = next((name for name in there if not overlap(first, latest[name])), unique)
        latest[name], receivers[index] = first, own.model_copy(update={"id": name})
    return [receivers[index] for index in range(len(files))]


def _aligned(
    files: Sequence[_Captures], receivers: Sequence[Receiver], options: ReadOptions, why: str
) -> list[Aligned]:
    firsts = [captures[0] for captures in files]
    frequencies = {one.center_frequency for captures in files for one in captures} - {None}
    common_hz = frequencies.pop() if len(frequencies) == 1 else None
    streams: dict[str, _Captures] = {}
    for captures, receiver in zip(files, receivers, strict=True):
        streams.setdefault(receiver.id, []).extend(
            replace(one, receivers=(receiver,), center_frequency=common_hz or one.center_frequency) for one in captures
        )
    pairs = [
        f"{first.title} is {one.id}" for first, one in zip(firsts, receivers, strict=True) if first.title != one.id
    ]
    matching = f"{', '.join(pairs)}; each file is read as one channel"
    notes = [
        *([why + matching if why else Routine(matching)] if pairs else []),
        *_doubts(firsts, common_hz),
        *(note for captures in files for one in captures for note in one.notes),
    ]
    spans = align(firsts[0].files[0].stem, _title(files), (), [_timeline(one) for one in streams.values()], notes)
    spans = [replace(span, files=tuple(file for stream in span.streams for file in stream.files)) for span in spans]
    return all_with_options(spans, options)


def _timeline(captures: _Captures) -> _Captures:
    """One receiver's captures in order of time, joined where its files continue each other."""
    timed = joined([one for one in captures if one.start_ns is not None])
    for one, later in pairwise(timed):
        if one.files != later.files and one.clock_fault is later.clock_fault is None and overlap(one, later):
            raise CaptureError(
                f"{one.title} and {later.title} are both named after {one.receivers[0].id}, but overlap in time"
            )
    return [*timed, *(one for one in captures if one.start_ns is None)]


def _doubts(firsts: Sequence[StoredCapture], common_hz: float | None) -> Iterator[str]:
    """Notes about what had to be assumed."""
    # Only receivers started by GPS begin exactly at such a time.
    coarse = [one.title for one in firsts if one.start_ns is not None and not has_exact_time(one)]
    if coarse:
        what = (
            "the start time is a whole millisecond; to locate by time of arrival, it must be right to the microsecond"
        )
        yield f"{', '.join(coarse)}: {what}"
    # Long recordings overlap in spite of leap seconds, but their signals do not match.
    dated = [one for one in firsts if one.start_ns is not None]
    yield from filter(None, (other_time_scale(dated[0], one) for one in dated[1:] if overlap(dated[0], one)))
    if common_hz is not None and (untuned := [one.title for one in firsts if one.center_frequency is None]):
        yield f"{', '.join(untuned)}: no centre frequency is stated; taking that of the others, {common_hz:.12g} Hz"
