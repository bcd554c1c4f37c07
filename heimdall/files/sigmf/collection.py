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

from heimdall.errors import CaptureError
from heimdall.files.alignment import Aligned, shared_spans
from heimdall.files.documents import read_as
from heimdall.files.reading import ReadOptions
from heimdall.files.recording import StoredRecording
from heimdall.files.samples import whole_file
from heimdall.files.sidecars import below
from heimdall.files.sigmf.metadata import META_SUFFIX, CollectionOnDisk, Stream
from heimdall.files.sigmf.recording import check_hash, open_sigmf, receiver_id
from heimdall.wire.geo import Receiver


def open_collection(path: Path, options: ReadOptions) -> list[Aligned]:
    """Open every time span that all streams of a collection share, with one channel per stream.

    Raises:
        CaptureError: a file is missing or not valid, or the streams do not match.
    """
    named = read_as(CollectionOnDisk, path).collection.streams
    streams = [_open_stream(path, one, replace(options, receivers=(), channels=None)) for one in named]
    notes = [note for captures, checked in streams for note in (*captures[0].notes, *checked)]
    metas = tuple(stream_path(path, one) for one in named)
    files = (path, *metas, *(captures[0].files[-1] for captures, _ in streams))
    spans, left_out = shared_spans(path, [captures for captures, _ in streams])
    return [
        Aligned(
            name=f"{path.stem}.{index}" if len(spans) > 1 else path.stem,
            title=path.stem,
            files=files,
            streams=span.streams,
            start_ns=span.start_ns,
            end_ns=span.end_ns,
            receivers=options.receivers or stream_receivers(span.streams),
            index=index,
            notes=tuple([*notes, *left_out] if index == 0 else ()),
        )
        for index, span in enumerate(spans)
    ]


def stream_path(collection: Path, stream: Stream) -> Path:
    """The path of a stream's metadata file.

    Raises:
        CaptureError: the path leads out of the collection's folder.
    """
    return below(collection, stream.name + META_SUFFIX, f"{collection}: core:streams")


def stream_receivers(streams: Sequence[StoredRecording]) -> tuple[Receiver, ...]:
    """The receiver of each stream, named after the stream.

    Raises:
        CaptureError: a stream has no position.
    """
    for stream in streams:
        if not stream.receivers:
            raise CaptureError(f"{stream.title}: core:geolocation is missing: give every receiver's position with --rx")
    return tuple(stream.receivers[0].model_copy(update={"id": receiver_id(stream.title)}) for stream in streams)


def _open_stream(path: Path, stream: Stream, options: ReadOptions) -> tuple[list[StoredRecording], list[str]]:
    """Open a stream's captures and check its hash; returns the captures and notes."""
    meta = stream_path(path, stream)
    captures = open_sigmf(meta, options, separate=True)  # They are aligned by their times.
    if captures[0].channels != 1:
        raise CaptureError(
            f"{path}: stream {captures[0].title} has {captures[0].channels} channels; a stream is one receiver"
        )
    note = check_hash(whole_file(meta), stream.hash, f"{path}: hash of {captures[0].title}", verify=options.verify)
    return captures, [] if note is None else [note]
