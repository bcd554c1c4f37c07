"""SigMF collections: one recording per receiver, combined into one job.

Each receiver has its own clock, so the streams start at different times, have slightly different rates and may have
gaps. The shared time spans are found in integer nanoseconds, because a float64 Unix time resolves only 240 ns, or 70 m
of path. All streams are then resampled to one rate, from the same instant. If all already have the wanted rate, they
are cut at whole samples instead and keep their recorded values; the remaining fraction of a sample is added to each
receiver's `time_error_ns`.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.alignment import Aligned, align
from heimdall.inputs.files.misread import refuse_misread
from heimdall.inputs.files.notes import Routine
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.samples import whole_file
from heimdall.inputs.files.sidecars import below
from heimdall.inputs.files.sigmf.metadata import META_SUFFIX, CollectionOnDisk, Stream
from heimdall.inputs.files.sigmf.recording import check_hash, open_sigmf, receiver_id
from heimdall.inputs.receivers.names import named_in
from heimdall.inputs.text.documents import read_as
from heimdall.wire.geo import Receiver


def open_collection(path: Path, options: ReadOptions) -> list[Aligned]:
    """Open every time span that all streams of a collection share, with one channel per stream.

    Raises:
        CaptureError: a file is missing or not valid, or the streams do not match.
    """
    named = read_as(CollectionOnDisk, path).collection.streams
    streams = [
        _open_stream(path, stream, replace(options, receivers=(), channels=None, capture=None)) for stream in named
    ]
    notes = [note for captures, checked in streams for note in (*captures[0].notes, *checked)]
    metas = tuple(stream_path(path, stream) for stream in named)
    files = (path, *metas, *(captures[0].files[-1] for captures, _ in streams))
    opened = [captures for captures, _ in streams]
    if not options.receivers:
        placed = [_with_own_receiver(captures) for captures in opened]
        return align(path.stem, path.stem, files, placed, notes)
    titles = [captures[0].title for captures in opened]
    receivers, note = _given_receivers(path, titles, options.receivers)
    options.require_names_in_order(titles, named_in(titles, options.receivers))
    if is_by_order := not isinstance(note, Routine):
        options.require_known_order(titles)
    placed = [
        [replace(capture, receivers=(receiver,)) for capture in captures]
        for captures, receiver in zip(opened, receivers, strict=True)
    ]
    spans = align(path.stem, path.stem, files, placed, [*notes, note])
    return [replace(span, is_by_order=is_by_order) for span in spans]


def stream_path(collection: Path, stream: Stream) -> Path:
    """Return the path of a stream's metadata file.

    Raises:
        CaptureError: the path leads out of the collection's folder.
    """
    return below(collection, stream.name + META_SUFFIX, f"{collection}: core:streams")


def _with_own_receiver(captures: Sequence[StoredCapture]) -> list[StoredCapture]:
    """Set the receiver id of one recording in a collection, deriving the id from the recording's file name."""
    first = captures[0]
    if not first.receivers:
        raise CaptureError(
            Message(f"{first.title}: core:geolocation is missing: give every receiver's position with ", option.RX)
        )
    name = {"id": receiver_id(first.title)}
    return [
        replace(capture, receivers=((capture.receivers or first.receivers)[0].model_copy(update=name),))
        for capture in captures
    ]


def _given_receivers(path: Path, names: Sequence[str], given: Sequence[Receiver]) -> tuple[Sequence[Receiver], str]:
    """Match receivers to streams by name, or else by order. Return them with a note that describes the matching."""
    named = [receiver for receiver in named_in(names, given) if receiver is not None]
    by_name = len({receiver.id for receiver in named}) == len(names)
    if not by_name and len(given) != len(names):
        raise CaptureError(
            f"{path}: {len(given)} receivers are given for {len(names)} channels: give one receiver per channel"
        )
    receivers = named if by_name else given
    pairs = ", ".join(f"{name} is {receiver.id}" for name, receiver in zip(names, receivers, strict=True))
    if by_name:
        return receivers, Routine(f"{path.name}: {pairs}")
    return (
        receivers,
        f"{path.name}: the streams' names do not match the receivers' names, so they are assigned in order: {pairs}",
    )


def _open_stream(path: Path, stream: Stream, options: ReadOptions) -> tuple[list[StoredCapture], list[str]]:
    """Open a stream and check its hash. Return its captures, and any notes about the hash."""
    meta = stream_path(path, stream)
    captures = open_sigmf(meta, options, separate=True)  # They are aligned by their times.
    refuse_misread(captures)
    if captures[0].channels != 1:
        raise CaptureError(
            f"{path}: stream {captures[0].title} has {captures[0].channels} channels, but each stream of a collection "
            "must have exactly one"
        )
    note = check_hash(whole_file(meta), stream.hash, f"{path}: hash of {captures[0].title}", verify=options.verify)
    return captures, [] if note is None else [note]
