"""Load IQ files of any supported format as `Capture` objects, ready to be submitted as jobs."""

import logging
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from os import PathLike
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.alignment import Aligned
from heimdall.inputs.files.annotations import marked_in
from heimdall.inputs.files.combine import open_as_scene, open_together
from heimdall.inputs.files.formats import Source, open_sources, with_options
from heimdall.inputs.files.notes import Implausible, LeftOut, NotChosen, Reduced, count_notes, unreadable
from heimdall.inputs.files.readers.raw_iq import STDIN, open_stdin
from heimdall.inputs.files.reading import Loaded, ReadOptions, Window, options_or_default
from heimdall.inputs.files.reduction import fit, read_best
from heimdall.inputs.files.samples import implausible
from heimdall.inputs.files.sessions import recordings_of
from heimdall.inputs.files.sidecars import expanded, is_pattern
from heimdall.inputs.files.spans import STUB_SHARE
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.job.capture import with_time_sigma
from heimdall.inputs.job.omissions import InputReport
from heimdall.numerics.geo.paths import clock_sigma_m
from heimdall.numerics.signal.streamed import HELD_SAMPLES, StreamedSamples
from heimdall.wire.text import printable
from heimdall.wire.time import NANOSECONDS

__all__ = ["JOB_BYTES", "fit", "load", "load_scenes", "load_together"]

logger = logging.getLogger(__name__)

JOB_BYTES: Final = 4 * 1024 * 1024
"""The largest message body that a worker accepts by default."""


def load(
    file: str | Path, options: ReadOptions | None = None, *, warn: bool = True, report: InputReport | None = None
) -> Loaded:
    """Read IQ from a file.

    This reads the time window in `options.window`, or otherwise as much as a worker accepts by default.

    Args:
        file: a file in any format that `heimdall formats` lists, or `-` for raw IQ from standard input.
        options: information that the file lacks, such as its sample rate.
        warn: whether to log a warning if the recording is reduced or partly skipped. The result's notes always say so.
        report: counts the parts that are skipped.

    Raises:
        CaptureError: the file cannot be read as IQ; the message says what would be right.
        TypeError: several files are given, which `load_together` reads, or `options` is not a `ReadOptions`.
    """
    if _is_several(file):
        raise TypeError(
            "load reads one file; for one file per receiver, use "
            'heimdall.load_together(files, heimdall.ReadOptions(receivers="receivers.csv"))'
        )
    options = options_or_default(options)
    first, *others = expanded([file])
    if others:
        raise CaptureError(f"{file} matches {1 + len(others)} files; for one file per receiver, use load_together")
    return _load_for_a_job(_open(first, options), options, report, warn=warn)


def load_together(
    files: Iterable[str | Path] | str,
    options: ReadOptions | None = None,
    *,
    warn: bool = True,
    report: InputReport | None = None,
) -> Loaded:
    """Read simultaneous recordings, one single-channel file per receiver, into one capture.

    Args:
        files: paths, or patterns such as `*.wav`. They are matched to `options.receivers` by name, or else by order;
            see `ReadOptions.in_order`.
        options: information that the files lack, such as the receivers' positions.
        warn: whether to log a warning if the recordings are reduced or partly skipped.
        report: counts the parts that are skipped.

    Raises:
        CaptureError: a file cannot be read as IQ, or the files do not form one scene.
        TypeError: a single path is given, which `load` reads, or `options` is not a `ReadOptions`.
    """
    if isinstance(files, str | PathLike) and is_pattern(files):
        files = [files]
    if not _is_several(files):
        raise TypeError("load_together reads a list of files; for one file, use heimdall.load(file, options)")
    options, paths = options_or_default(options), [Path(file) for file in expanded(files)]
    if not paths:
        raise CaptureError("no files are given: load_together needs one for each receiver")
    return _load_for_a_job(open_together(paths, options), options, report, warn=warn)


def load_scenes(
    files: Sequence[str | Path],
    options: ReadOptions,
    limit_bytes: int | None = JOB_BYTES,
    *,
    as_one: bool = False,
    each_capture: bool = False,
) -> Iterator[Loaded]:
    """Read files as captures, combining simultaneous recordings by several receivers into one capture (a scene).

    Args:
        files: paths, patterns such as `*.wav`, or `-` for standard input.
        options: information that the files lack, such as their sample rate.
        limit_bytes: maximum size of a capture's samples. With None, the whole recording is used, and is streamed if it
            is long. A window whose length the user specifies is never shortened.
        as_one: whether the caller accepts only one scene. See `recordings_of`.
        each_capture: whether to read every capture of an interrupted or retuned recording, instead of only the longest.

    Raises:
        CaptureError: the files of a scene do not fit together, or a file is needed that cannot be read as IQ. Other
            unreadable files are left out with a note. With `as_one`, every file is needed.
    """
    files = expanded(files)
    spans = [] if STDIN in files else open_as_scene([Path(file) for file in files], options, may_skip=not as_one)
    if spans:
        is_divided = options.capture is None and not each_capture
        recordings: Iterable[Sequence[Source]] = (
            recordings_of(spans, options.window, as_one=as_one) if is_divided else [spans]
        )
    else:
        recordings = (_open(file, options) for file in files) if as_one else _readable(files, options)
    for recording in recordings:
        for sources in _each_alone(recording, options.window) if each_capture else [recording]:
            loaded = load_sources(sources, options, limit_bytes)
            if len(options.receivers) > 1 and not isinstance(sources[0], Aligned):
                ids = ", ".join(receiver.id for receiver in options.receivers)
                note = f"{loaded.name}: the channels are assigned to the receivers in order: {ids}"
                loaded = replace(loaded, notes=(*loaded.classified_notes, note))
            yield loaded


def load_sources(sources: Sequence[Source], options: ReadOptions, limit_bytes: int | None) -> Loaded:
    """Choose one of the already opened captures, and read it. See `load_scenes` for arguments and errors."""
    return _load(sources, options, limit_bytes, may_stream=limit_bytes is None)


def _readable(files: Sequence[str | Path], options: ReadOptions) -> list[list[Source]]:
    """Open each file as a recording of its own. The first gets a note for each file that cannot be read.

    Raises:
        CaptureError: no file can be read, or one does not exist.
    """
    recordings, errors = [], []
    for file in files:
        try:
            recordings.append(_open(file, options))
        except CaptureError as error:
            if not Path(file).is_file():
                raise
            errors.append(error)
    if errors:
        if not recordings:
            raise errors[0]
        first = recordings[0][0]
        recordings[0][0] = replace(first, notes=(*first.notes, *map(unreadable, errors)))
    return recordings


def _each_alone(captures: Sequence[Source], window: Window) -> list[Sequence[Source]]:
    """Split a recording into its contiguous parts (captures), skipping those too short for the requested window.

    Messages that tell the user about skipped parts are attached to the first remaining part.
    """
    kept: list[Source] = []
    notes: list[str] = []
    for capture in captures:
        title = f"{capture.title}, capture {capture.index}"
        if window.fits(capture.duration_s, capture.sample_rate):
            kept.append(replace(capture, title=title))
        else:
            notes += [*capture.notes, LeftOut(f"{title}: left out, because it is too short", "captures")]
    if len(captures) == 1 or not kept:
        return [captures]
    kept[0] = replace(kept[0], notes=(*kept[0].notes, *notes))
    return [[capture] for capture in kept]


def _is_several(files: object) -> bool:
    return isinstance(files, Iterable) and not isinstance(files, str | bytes | PathLike)


def _open(file: str | Path, options: ReadOptions) -> list[Source]:
    return [with_options(open_stdin(options), options)] if str(file) == STDIN else open_sources(Path(file), options)


def _load_for_a_job(
    sources: Sequence[Source], options: ReadOptions, report: InputReport | None, *, warn: bool
) -> Loaded:
    loaded = _load(sources, options, JOB_BYTES if options.window.is_open else None)
    if report:
        count_notes(report, loaded.classified_notes)
    for note in loaded.classified_notes:
        if warn and isinstance(note, Reduced):
            logger.warning("%s (to use the whole recording, pass the files to heimdall.locate)", note.escaped())
        elif warn and isinstance(note, LeftOut):
            logger.warning("%s", note.escaped())
    if warn and loaded.assumed:  # The caller may pass on only the capture.
        for _, message in loaded.assumed.about_positions(clock_sigma_m(loaded.capture.receivers)):
            logger.warning("%s: %s", printable(loaded.name), printable(message))
    return loaded


def _load(
    sources: Sequence[Source], options: ReadOptions, limit_bytes: int | None, *, may_stream: bool = False
) -> Loaded:
    source = _chosen(sources, options)
    marked = marked_in(source) if options.window == Window() else None
    to_stream = replace(options, window=Window(marked.start_s, marked.duration_s)) if marked else options
    if may_stream and (streamed := _streamed(source, to_stream)):
        loaded = replace(streamed, notes=(*streamed.classified_notes, *(marked.notes if marked else ())))
    elif options.window.is_open and (isinstance(source, Aligned) or not source.windows):
        loaded = read_best(source, options, limit_bytes, marked)
    else:
        loaded = source.load(options)
        if limit_bytes is not None:
            compact = fit(with_time_sigma(loaded.capture, options.time_sigma_ns), limit_bytes)
            loaded = replace(loaded, capture=compact) if compact.length == loaded.capture.length else loaded
    capture = with_time_sigma(loaded.capture, options.time_sigma_ns)
    notes = [*loaded.classified_notes]
    if len(sources) > 1:
        others_s = sum(other.duration_s for other in sources) - source.duration_s
        choice = Message(
            f"{source.title}: the recording has several captures ({_numbers(sources)}), for example because it was "
            f"retuned or interrupted. Using capture {source.index} ({source.duration_s:.3g} s); the other "
            f"{others_s:.3g} s are left out. Choose another with ",
            option.CAPTURE,
        )
        if options.capture is None:
            choice = NotChosen(choice, "captures", len(sources) - 1)
        notes = [choice, *sources[0].notes, *notes]
    if not (isinstance(capture.samples, StreamedSamples) or any(isinstance(note, Implausible) for note in notes)):
        notes += filter(None, [implausible(capture.samples, capture.datatype, source.title)])
    return replace(loaded, capture=capture, notes=tuple(dict.fromkeys(notes)), assumed=source.assumed or None)


def _streamed(source: Source, options: ReadOptions) -> Loaded | None:
    """Open the selected time window for streaming. Return None if it fits into memory or is not IQ."""
    if not isinstance(source, Aligned) and source.samples.datatype.startswith("r"):
        return None
    rate, window = options.resample or source.sample_rate, options.window
    counted_at = rate if isinstance(source, Aligned) else source.sample_rate  # As in `source.load`.
    length = source.length_at(counted_at)
    first, count, _ = (replace(window, samples=1) if window.is_open else window).select(
        length, counted_at, 1, source.title
    )
    count = length - first if window.is_open else count
    if count * source.channels <= HELD_SAMPLES:
        return None
    is_batch = not isinstance(source, Aligned) and bool(source.windows) and count == length
    stretch = Stretch(0, round(first * NANOSECONDS / counted_at), None if is_batch else count / counted_at)
    capture = source.read(stretch, rate, streamed=True)
    return Loaded(source.title, capture, source.notes_at(rate), source.ignored, first / counted_at)


def _chosen(sources: Sequence[Source], options: ReadOptions) -> Source:
    """Choose which contiguous part (capture) of a recording to read.

    The first applicable rule decides:

    1. Use the part selected with `--capture`.
    2. Use the first part, if it contains the user's time window.
    3. Among the parts at the initial frequency, use the one with the most receivers. Ties go to the longest.
    """
    first, window = min(sources, key=lambda source: source.index), options.window
    if options.capture is not None:
        for source in sources:
            if source.index == options.capture:
                return source
        raise CaptureError(
            Message(
                f"{first.title}: there is no capture {options.capture}; the recording has only capture(s) "
                f"{_numbers(sources)}: choose one with ",
                option.CAPTURE,
            )
        )
    if (window.start_s or not window.is_open) and window.fits(first.duration_s, first.sample_rate):
        return first
    alike = [
        source for source in sources if (source.title, source.center_frequency) == (first.title, first.center_frequency)
    ]
    # A further receiver is worth more than a longer time, unless it has left only a stub.
    shortest_s = STUB_SHARE * max(source.duration_s for source in alike)
    whole = [source for source in alike if source.duration_s >= shortest_s]
    return max(
        whole,
        key=lambda source: (window.fits(source.duration_s, source.sample_rate), source.channels, source.duration_s),
    )


def _numbers(sources: Sequence[Source]) -> str:
    indices = sorted(source.index for source in sources)
    if len(indices) == 1:
        return str(indices[0])
    has_gaps = indices[-1] - indices[0] >= len(indices)
    return (
        ", ".join(map(str, indices))
        if has_gaps and isinstance(sources[0], Aligned)
        else f"{indices[0]} to {indices[-1]}"
    )
