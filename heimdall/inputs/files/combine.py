"""Decide whether files form a scene (simultaneous recordings by several receivers), and combine them."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import compress, pairwise
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.alignment import (
    Aligned,
    align,
    has_exact_time,
    no_common_time,
    other_time_scale,
    overlap,
)
from heimdall.inputs.files.formats import Source, all_with_options, open_sources
from heimdall.inputs.files.misread import Misread
from heimdall.inputs.files.notes import AboutTiming, LeftOut, Routine, unreadable
from heimdall.inputs.files.readers.kiwi import UnknownWeek
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.recording import StoredCapture, joined
from heimdall.inputs.receivers.listed import clock_of, names_of
from heimdall.inputs.receivers.names import named_in
from heimdall.inputs.text.instants import write_instant
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.geo import Receiver
from heimdall.wire.sigmf import MAX_CHANNELS

_Captures = list[StoredCapture]
"""A list of single-channel captures from one file or one receiver."""
_OWN_FILE: Final = "each receiver needs a recording of its own"


def open_scenes(paths: Sequence[Path], options: ReadOptions) -> list[Source]:
    """Open files together if they are simultaneous recordings by several receivers, otherwise separately.

    Raises:
        CaptureError: a file is not valid, or the files of a scene do not fit together.
    """
    return [*(open_as_scene(paths, options) or (source for path in paths for source in open_sources(path, options)))]


def open_as_scene(paths: Sequence[Path], options: ReadOptions, *, may_skip: bool = False) -> list[Aligned]:
    """Open files as simultaneous recordings by several receivers (a scene), and return their common time spans.

    The list is empty if the files do not form a scene. To form one, each file must have a single channel and no batch
    windows. In addition, either `options` must list several receivers, or the files must specify at least three
    positions and overlap in time.

    Args:
        may_skip: whether to leave out unreadable files with a note, if the others can do without them.

    Raises:
        CaptureError: a file is not valid, or the files of a scene are incompatible.
    """
    if len(paths) <= 1 or len(options.receivers) == 1:
        return []
    files, errors = _single_channels(paths, options, may_skip=may_skip)
    if not (files and errors):
        return _scene(paths, files, options)
    # If files are matched with receivers by their order, a gap would shift them.
    if len(files) < FEWEST_RECEIVERS or (options.receivers and not any(_named(files, options.receivers))):
        raise errors[0]
    spans = _scene(paths, files, options)
    return [replace(spans[0], notes=(*spans[0].notes, *map(unreadable, errors))), *spans[1:]] if spans else []


def _scene(paths: Sequence[Path], files: Sequence[_Captures], options: ReadOptions) -> list[Aligned]:
    if len(files) <= 1:
        return []
    if options.receivers and not _is_one_per_receiver(files, options):
        return []
    _refuse_repeats(paths, files)
    return _together(files, options) if options.receivers else _by_own_positions(files, options)


def is_one_scene(paths: Sequence[Path], options: ReadOptions, *, may_skip: bool = False) -> bool:
    """Return whether the files are simultaneous recordings by several receivers. See `open_as_scene`."""
    return bool(open_as_scene(paths, options, may_skip=may_skip))


def open_together(paths: Sequence[Path], options: ReadOptions) -> list[Aligned]:
    """Open one file per receiver, like `open_as_scene`, but raise CaptureError if they cannot be combined."""
    if spans := open_as_scene(paths, options):
        return spans
    advice = "give one single-channel file for each of at least two receivers"
    if not options.receivers:
        advice = (
            f"without a receiver table, they must be single-channel files that state at least {FEWEST_RECEIVERS} "
            'positions and overlap in time. Give a table with heimdall.ReadOptions(receivers="receivers.csv")'
        )
    raise CaptureError(f"{', '.join(path.name for path in paths)}: these files cannot be combined: {advice}")


def as_one_channel(options: ReadOptions) -> ReadOptions:
    """Return the options for opening a single receiver's file, before it is combined with other files."""
    return replace(options, receivers=(), capture=None, transmitter=None, band_hz=None)


def combined(files: Sequence[_Captures], options: ReadOptions, *, named: bool, name: str = "") -> list[Aligned]:
    """Combine files that are known to be simultaneous recordings by several receivers.

    Args:
        files: the captures of each file, opened with `as_one_channel` and assigned to a receiver.
        options: the user's information about the transmitter.
        named: whether receivers are identified by their ids rather than by their positions.
        name: the scene's name. By default it is named after its first file.

    Raises:
        CaptureError: the files do not fit together.
    """
    receivers = [captures[0].receivers[0] for captures in files] if named else _own_receivers(files)
    return _aligned(files, receivers, options, "", name)


def _single_channels(
    paths: Sequence[Path], options: ReadOptions, *, may_skip: bool
) -> tuple[list[_Captures], list[CaptureError]]:
    """Open each distinct file as a single-channel recording. Return these, and the errors of any skipped files.

    Return no recordings unless every readable file is the recording of a single receiver.
    """
    alone = as_one_channel(options)
    opened: dict[Path, _Captures] = {}
    undated: dict[Path, UnknownWeek] = {}
    errors: list[CaptureError] = []
    for path in paths:
        try:
            sources = open_sources(path, alone)
        except UnknownWeek as error:
            undated[path] = error
            continue
        except CaptureError as error:
            # A wrong path or datatype is the user's mistake, not a recorder's.
            if isinstance(error, Misread) or not (may_skip and path.is_file()):
                raise
            errors.append(error)
            continue
        opened[path] = [source for source in sources if isinstance(source, StoredCapture)]
        if len(opened[path]) < len(sources) or not all(_may_be_a_stream(capture, options) for capture in opened[path]):
            return [], []
    if errors and not (opened or undated):
        raise errors[0]
    dated = [captures[0] for captures in opened.values() if captures[0].start_ns is not None]
    for path, refusal in undated.items():
        if not dated:
            raise refusal
        about = replace(alone, capture_time=write_instant(dated[0].start_ns or 0, dated[0].title))
        opened[path] = [source for source in open_sources(path, about) if isinstance(source, StoredCapture)]
    # A shell's * names both files of a SigMF recording.
    return list({opened[path][0].files: opened[path] for path in paths if path in opened}.values()), errors


def _refuse_repeats(paths: Sequence[Path], files: Sequence[_Captures]) -> None:
    """Raise CaptureError if the same file is used for two receivers.

    A path that is merely listed twice is accepted if there are enough distinct files.
    """
    seen: dict[tuple[int, int], StoredCapture] = {}
    for capture, *_ in files:
        status = capture.files[-1].stat()
        if (first := seen.setdefault((status.st_dev, status.st_ino), capture)) is not capture:
            raise CaptureError(f"{first.files[0]} and {capture.files[0]} are the same file; {_OWN_FILE}")
    repeated = [str(path) for path, count in Counter(paths).items() if count > 1]
    if repeated and len(files) < FEWEST_RECEIVERS:
        raise CaptureError(f"{', '.join(repeated)}: the same file is given twice; {_OWN_FILE}")


def _may_be_a_stream(recording: StoredCapture, options: ReadOptions) -> bool:
    return recording.channels == 1 and not recording.windows and bool(options.receivers or recording.receivers)


def _is_one_per_receiver(files: Sequence[_Captures], options: ReadOptions) -> bool:
    """Return whether there is one file per receiver, as opposed to multichannel files with all receivers.

    Raw IQ files have no header with a channel count, so this is inferred from the names and the number of the files.
    """
    named = _named(files, options.receivers)
    surplus = len(files) - len(options.receivers)
    several_each = (all(named) and _count(named) > 1) or _lacks_only_receivers(named, options.receivers)
    if surplus == 0 or several_each or (surplus < 0 and any(named)):
        return True
    return open_sources(files[0][0].files[0], replace(options, transmitter=None, band_hz=None))[0].channels == 1


def _named(files: Sequence[_Captures], receivers: Sequence[Receiver]) -> list[Receiver | None]:
    """Return the receiver that each file is named after, or None for a file without a match.

    The names of the files' folders are used instead if they match every file and identify more distinct receivers.
    """
    paths = [captures[0].files[0].absolute() for captures in files]
    by_file = named_in([path.stem for path in paths], receivers)
    shared = set(paths[0].parents).intersection(*(path.parents for path in paths))
    by_folder = named_in(
        [" ".join(folder.name for folder in path.parents if folder not in shared) for path in paths], receivers
    )
    return by_folder if all(by_folder) and _count(by_folder) > _count(by_file) else by_file


def _count(named: Sequence[Receiver | None]) -> int:
    return len({receiver.id for receiver in named if receiver is not None})


def _lacks_only_receivers(named: Sequence[Receiver | None], receivers: Sequence[Receiver]) -> bool:
    """Return whether files that have no entry in the user's receiver table may be skipped.

    This is allowed if enough other files have an entry and the table contains clock calibration. Such a table may omit
    the receivers that could not be calibrated.
    """
    return _count(named) >= FEWEST_RECEIVERS and any(map(clock_of, receivers))


def _together(files: Sequence[_Captures], options: ReadOptions) -> list[Aligned]:
    """Match files and the user's receivers by name, or else by order."""
    named, titles = _named(files, options.receivers), [captures[0].title for captures in files]
    options.require_names_in_order(titles, named)
    matched = [receiver for receiver in named if receiver is not None]
    if len(matched) == len(files) and _count(named) > 1:
        return _aligned(files, matched, options, "")
    if not matched and len(files) == len(options.receivers):
        options.require_known_order(titles)
        return _aligned(
            files,
            options.receivers,
            options,
            "no file name contains a receiver's name, so the files are assigned in order: ",
        )
    unnamed = [title for title, receiver in zip(titles, named, strict=True) if receiver is None]
    if _lacks_only_receivers(named, options.receivers):
        first, *others = _aligned(list(compress(files, named)), matched, options, "")
        notes = [
            LeftOut(f"{title}: left out, because its name matches none of the given receivers", "files")
            for title in unnamed
        ]
        return [replace(first, notes=(*first.notes, *notes)), *others]
    names = ", ".join(" or ".join(names_of(receiver)) for receiver in options.receivers)
    raise CaptureError(
        f"{', '.join(unnamed or titles)}: cannot match {len(files)} files to "
        f"{len(options.receivers)} receivers: put one receiver's id ({names}) into each file's name, or give exactly "
        "one file per receiver, in the table's order and with no id in any name"
    )


def _by_own_positions(files: Sequence[_Captures], options: ReadOptions) -> list[Aligned]:
    """Combine files using the receiver positions in their metadata, unless the receivers seem to be moving."""
    if not all(captures[0].receivers for captures in files):
        return []
    positions = {captures[0].receivers[0].geolocation for captures in files}
    if not FEWEST_RECEIVERS <= len(positions) <= MAX_CHANNELS:
        return []
    if (at_once := _most_at_once(files)) < FEWEST_RECEIVERS:
        if at_once > 1 and _is_mistimed(files):
            raise no_common_time(_title(files), files)
        return []
    spans = _aligned(files, _own_receivers(files), options, "")
    return spans if any(len(span.ignored) < span.channels for span in spans) else []


def _is_mistimed(files: Sequence[_Captures]) -> bool:
    """Return whether files that do not overlap in time were probably recorded together, with wrong timestamps."""
    if any(capture.start_ns is None for captures in files for capture in captures):
        return False
    first, *others = (captures[0] for captures in files)
    return len(files) == FEWEST_RECEIVERS or all(
        overlap(first, other) or other_time_scale(first, other) for other in others
    )


def _title(files: Sequence[_Captures]) -> str:
    return f"{files[0][0].title} and {len(files) - 1} more"


def _most_at_once(files: Sequence[_Captures]) -> int:
    """Return the largest number of captures that overlap at any one time."""
    running: _Captures = []
    most = 0
    for capture in sorted(
        (capture for captures in files for capture in captures), key=lambda capture: capture.start_ns or 0
    ):
        running = [capture, *(other for other in running if overlap(capture, other))]
        most = max(most, len(running))
    return most


def _own_receivers(files: Sequence[_Captures]) -> list[Receiver]:
    """Return each file's receiver from its metadata. Successive files from one position get the same receiver id."""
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
    files: Sequence[_Captures], receivers: Sequence[Receiver], options: ReadOptions, why: str, name: str = ""
) -> list[Aligned]:
    firsts = [captures[0] for captures in files]
    frequencies = {capture.center_frequency for captures in files for capture in captures} - {None}
    common_hz = frequencies.pop() if len(frequencies) == 1 else None
    streams: dict[str, _Captures] = {}
    for captures, receiver in zip(files, receivers, strict=True):
        streams.setdefault(receiver.id, []).extend(
            replace(capture, receivers=(receiver,), center_frequency=common_hz or capture.center_frequency)
            for capture in captures
        )
    pairs = [
        f"{first.title} is {receiver.id}"
        for first, receiver in zip(firsts, receivers, strict=True)
        if first.title != receiver.id
    ]
    matching = f"{', '.join(pairs)}; each file is read as one channel"
    notes = [
        *([why + matching if why else Routine(matching)] if pairs else []),
        *_doubts(firsts, common_hz),
        *(note for captures in files for capture in captures for note in capture.notes),
    ]
    timelines = [_timeline(stream) for stream in streams.values()]
    stem, title = name or firsts[0].files[0].stem, name or _title(files)
    spans = align(stem, title, (), timelines, notes, may_be_undated=not options.timing_matters)
    spans = [
        replace(span, files=tuple(file for stream in span.streams for file in stream.files), is_by_order=bool(why))
        for span in spans
    ]
    return all_with_options(spans, options)


def _timeline(captures: _Captures) -> _Captures:
    """Sort one receiver's captures by time, and join those that are contiguous."""
    timed = joined([capture for capture in captures if capture.start_ns is not None])
    for earlier, later in pairwise(timed):
        if (
            earlier.files != later.files
            and earlier.clock_fault is later.clock_fault is None
            and overlap(earlier, later)
        ):
            raise CaptureError(
                f"the names of {earlier.title} and {later.title} both refer to the receiver "
                f"{earlier.receivers[0].id}, but the files overlap in time: give only one of them"
            )
    return [*timed, *(capture for capture in captures if capture.start_ns is None)]


def _doubts(firsts: Sequence[StoredCapture], common_hz: float | None) -> Iterator[str]:
    """Yield warnings about questionable start times and assumed centre frequencies."""
    # Only receivers started by GPS begin exactly at such a time.
    coarse = [capture.title for capture in firsts if capture.start_ns is not None and not has_exact_time(capture)]
    if coarse:
        what = (
            "the start time looks rounded to a millisecond; locating by time of arrival needs it to the microsecond. "
            "Ignore this if the time is exact"
        )
        yield AboutTiming(f"{', '.join(coarse)}: {what}")
    # Long recordings overlap in spite of leap seconds, but their signals do not match.
    dated = [capture for capture in firsts if capture.start_ns is not None]
    yield from filter(
        None, (other_time_scale(dated[0], capture) for capture in dated[1:] if overlap(dated[0], capture))
    )
    if common_hz is not None and (untuned := [capture.title for capture in firsts if capture.center_frequency is None]):
        yield (
            f"{', '.join(untuned)}: no centre frequency is stated; assuming {common_hz:.12g} Hz, as in the other files"
        )
