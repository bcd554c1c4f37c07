"""Read Digital RF. A channel is a folder of HDF5 files `DATE/rf@TIME.h5`, opened via its `drf_properties.h5`.

| in a file                         | content                                                                     |
|-----------------------------------|-----------------------------------------------------------------------------|
| `rf_data`                         | samples (N, subchannels); gaps in a continuous file hold a fill value       |
| `rf_data_index`                   | for each block without a gap: samples since 1970, and its first row         |
| `metadata/DATE/metadata@TIME.h5`  | Digital Metadata: groups named by a sample since 1970; `center_frequencies` |

A separate process finds where in each file the samples lie (see `variables`). They are read from there when needed.
"""

import zlib
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import lru_cache
from itertools import pairwise, product
from pathlib import Path
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inputs.files.readers.child import describe_in_child
from heimdall.inputs.files.reading import ReadOptions, file_or_option, given_start_ns, unknown_rate
from heimdall.inputs.files.recording import StoredCapture, with_notes
from heimdall.inputs.files.samples import FileBytes, JoinedSamples, as_array, whole_file
from heimdall.wire.time import NANOSECONDS

CHANNEL: Final = "drf_properties.h5"
_DEFLATE, _SHUFFLE, _CHECKSUM = 1, 2, 3
"""The HDF5 identifiers of the supported chunk filters."""
_CHECKSUM_BYTES: Final = 4
_SHORTEST_GAP: Final = 8
"""Minimum number of consecutive fill values, which mark unwritten samples, that count as a gap.

Clipped samples can equal the fill value, so a shorter sequence is treated as data.
"""
_SCANNED_BYTES: Final = 64 * 1024**2
"""Largest channel size for which every sample is checked for gaps. The scan takes a fraction of a second."""
_PROBED_EVERY: Final = 1 << 14
"""Spacing of the samples checked for gaps in large channels. A shorter gap may be missed, and read as silence."""
_SCAN_ROWS: Final = 1 << 18
_KEPT_CHUNKS: Final = 8
"""Number of decompressed chunks to cache, enough for a few receivers that are read alternately."""


@dataclass(frozen=True, slots=True, eq=False)
class _Rows:
    """A range of rows in one file's `rf_data` dataset.

    Attributes:
        chunks: each chunk's file offset, size and filters, keyed by its first row and column. A contiguous dataset is
            treated as a single chunk.
        fill: the value of samples that were never written.
    """

    file: FileBytes
    changed_ns: int
    dtype: np.dtype[Any]
    chunk_shape: tuple[int, int]
    chunks: Mapping[tuple[int, int], tuple[int, int, tuple[int, ...]]]
    fill: bytes
    channels: int
    length: int
    first: int = 0
    datatype: str = "cf32_le"

    def read(self, first: int, count: int) -> NDArray[np.complex64]:
        """Read samples as an array (subchannels, count)."""
        return as_array(self, first, count)

    def decode_into(self, out: NDArray[np.complex64], first: int, channels: Sequence[int]) -> None:
        """Decode the given subchannels into the rows of `out`, starting at sample `first`. Full scale becomes 1."""
        components = self.components(first, out.shape[1])
        values = out.view(np.float32).reshape(*out.shape, 2)
        with np.errstate(over="ignore"):  # Values beyond single precision become infinite, which is refused later.
            for row, channel in zip(values, channels, strict=True):
                row[:] = components[:, channel]
        if self.dtype.kind != "f":
            limits = np.iinfo(self.dtype)
            centre = limits.max / 2 if limits.min == 0 else 0.0
            values -= centre
            values /= centre - limits.min
        for begin, end in _gaps(_is_fill(components)):
            out[:, begin:end] = 0

    def components(self, first: int, count: int) -> NDArray[Any]:
        """Return the raw I and Q values, with shape (count, subchannels, 2)."""
        start, (height, width) = self.first + first, self.chunk_shape
        values = np.empty((count, self.channels, 2), self.dtype)
        for top, left in product(range(start - start % height, start + count, height), range(0, self.channels, width)):
            begin, end = max(start, top), min(start + count, top + height)
            target = values[begin - start : end - start, left : left + width]
            if (top, left) in self.chunks:
                target[:] = self._in_chunk((top, left), begin - top, end - begin)[:, : target.shape[1]]
            else:
                target[:] = np.frombuffer(self.fill, self.dtype)
        return values

    def _in_chunk(self, corner: tuple[int, int], first: int, count: int) -> NDArray[Any]:
        (offset, size, filters), (height, width) = self.chunks[corner], self.chunk_shape
        row_bytes = width * 2 * self.dtype.itemsize
        if set(filters) <= {_CHECKSUM}:
            body = self.file.read(offset + first * row_bytes, count * row_bytes)
        else:
            whole = _unpacked(self.file.part(offset, size), self.changed_ns, filters, height * row_bytes, self.dtype)
            body = whole[first * row_bytes : (first + count) * row_bytes]
        return np.frombuffer(body, self.dtype).reshape(count, width, 2)


@dataclass(frozen=True, slots=True)
class _Block:
    """A gap-free run of samples from one file. `since` is its start, in samples since 1970, if known."""

    since: int | None
    rate: Fraction | None
    rows: _Rows


@dataclass(frozen=True, slots=True)
class _Tuning:
    """The centre frequencies of all subchannels, valid from the sample index `since` (counted from the Unix epoch)."""

    since: int
    frequencies_hz: tuple[float, ...]


_Content = list[_Block] | list[_Tuning] | CaptureError
_known: dict[tuple[Path, int], dict[Path, tuple[tuple[int, int], _Content]]] = {}
"""Cache of each channel's parsed files, with their sizes and modification times.

It avoids parsing unchanged files again whenever a watched folder is polled.
"""
_KNOWN_CHANNELS: Final = 64


def files_of(channel: Path) -> list[Path]:
    """Return the completed data files of a channel. Files that are still being written have different names."""
    return sorted(channel.glob("*/rf@*.h5"))


def open_digital_rf(path: Path, options: ReadOptions) -> list[StoredCapture]:
    """Open a Digital RF channel, or one of its files. Each gap or retune starts a new capture.

    Raises:
        CaptureError: no file is readable, the samples are not IQ, or the rate is unknown or contradicted.
    """
    is_channel = path.name == CHANNEL
    channel = path.absolute().parent if is_channel else path.absolute().parent.parent
    name, title = (channel.name,) * 2 if is_channel else (path.stem, path.name)
    in_channel = is_channel or (path.name.startswith("rf@") and (channel / CHANNEL).is_file())
    metadata = sorted(channel.glob("metadata/*/metadata@*.h5")) if in_channel else []
    contents = _contents(channel, [*(files_of(channel) if is_channel else [path.absolute()]), *metadata], options)
    errors = [str(content) for content in contents if isinstance(content, CaptureError)]
    items = [item for content in contents if not isinstance(content, CaptureError) for item in content]
    blocks = sorted((item for item in items if isinstance(item, _Block)), key=lambda block: block.since or 0)
    tunings = sorted((item for item in items if isinstance(item, _Tuning)), key=lambda tuning: tuning.since)
    if not blocks:
        raise CaptureError(errors[0] if errors else f"{path}: this Digital RF recording contains no samples")
    runs = _runs(blocks, tunings)
    # The user's time replaces that of the first block.
    given_ns = given_start_ns(options)
    shift_ns = 0 if given_ns is None else given_ns - (_start_ns(blocks[0]) or 0)
    captures, notes = [], [f"{error}; the file is left out" for error in errors]
    for index, (run, frequencies_hz) in enumerate(runs):
        own_rate = None if run[0].rate is None else float(run[0].rate)
        rate = file_or_option(str(path), "its sample rate", own_rate, option.RATE, options.sample_rate)
        if rate is None:
            raise CaptureError(unknown_rate(title))
        frequency_hz, warning = _frequency(frequencies_hz, options.center_frequency)
        if warning:
            notes.append(Message(f"{title}: ", warning))
        start_ns = _start_ns(run[0])
        captures.append(
            StoredCapture(
                name=f"{name}.{index}" if len(runs) > 1 else name,
                title=title,
                files=(path,),
                samples=JoinedSamples(tuple(block.rows for block in run)),
                sample_rate=rate,
                center_frequency=frequency_hz,
                start_ns=(None if index else given_ns) if start_ns is None else start_ns + shift_ns,
                receivers=options.receivers,
                index=index,
            )
        )
    return with_notes(captures, dict.fromkeys(notes))


def _start_ns(block: _Block) -> int | None:
    return None if block.since is None or block.rate is None else round(block.since * NANOSECONDS / block.rate)


def _frequency(stated_hz: Sequence[float], given_hz: float | None) -> tuple[float | None, str | None]:
    """Return the centre frequency common to all subchannels, and a warning if the frequencies conflict."""
    distinct = list(dict.fromkeys(stated_hz))
    states = f"its Digital Metadata states {', '.join(f'{hz:.12g}' for hz in distinct)} Hz"
    if given_hz is not None:
        replaced = Message(f"{states}; using ", option.FREQUENCY, " instead")
        return given_hz, replaced if distinct not in ([], [given_hz]) else None
    if len(distinct) > 1:
        return None, f"{states} for its subchannels, but all receivers of a fix must use the same frequency"
    return next(iter(distinct), None), None


def _runs(blocks: Sequence[_Block], tunings: Sequence[_Tuning]) -> list[tuple[list[_Block], tuple[float, ...]]]:
    """Group blocks into contiguous runs, splitting at retunes. Return each run with its centre frequencies."""
    runs: list[tuple[list[_Block], tuple[float, ...]]] = []
    changes = [tuning.since for tuning in tunings]
    for block in blocks:
        if block.since is None:
            runs.append(([block], ()))
            continue
        end = block.since + block.rows.length
        inside = changes[bisect_right(changes, block.since) : bisect_right(changes, end - 1)]
        for since, until in pairwise(sorted({block.since, *inside, end})):
            part = _part(block, since - block.since, until - since)
            tuned = bisect_right(changes, since)
            frequencies_hz = tunings[tuned - 1].frequencies_hz if tuned else ()
            if runs and runs[-1][1] == frequencies_hz and _continues(runs[-1][0][-1], part):
                runs[-1][0].append(part)
            else:
                runs.append(([part], frequencies_hz))
    return runs


def _continues(earlier: _Block, later: _Block) -> bool:
    alike = (earlier.rate, earlier.rows.channels) == (later.rate, later.rows.channels)
    return alike and earlier.since is not None and earlier.since + earlier.rows.length == later.since


def _part(block: _Block, first: int, length: int) -> _Block:
    if length == block.rows.length:
        return block
    rows = replace(block.rows, first=block.rows.first + first, length=length)
    return _Block(None if block.since is None else block.since + first, block.rate, rows)


def _contents(channel: Path, paths: Sequence[Path], options: ReadOptions) -> list[_Content]:
    """Return the parsed content of each file, using the cache for files that have not changed."""
    known = _known.pop((channel, options.unpacked_bytes), {})
    states = {}
    for path in paths:
        try:
            status = path.stat()
        except FileNotFoundError:  # A ring buffer has deleted it.
            continue
        states[path] = (status.st_size, status.st_mtime_ns)
    new = [path for path, state in states.items() if path not in known or known[path][0] != state]
    described = describe_in_child(new, options.unpacked_bytes) if new else []
    is_small = sum(layout.get("bytes", 0) for layout in described) <= _SCANNED_BYTES
    for path, description in zip(new, described, strict=True):
        try:
            known[path] = (states[path], _content(path, description, scan=is_small))
        except CaptureError as error:
            known[path] = (states[path], error)
    if new and len(known) > 2 * len(states):
        known = {path: found for path, found in known.items() if path.is_file()}
    _known[channel, options.unpacked_bytes] = known
    for oldest in list(_known)[:-_KNOWN_CHANNELS]:
        _known.pop(oldest, None)
    return [known[path][1] for path in states if path in known]


def _content(path: Path, description: Mapping[str, Any], *, scan: bool) -> _Content:
    """Convert a file's description, as returned by the HDF5 subprocess, into `_Block` or `_Tuning` objects."""
    if "error" in description:
        raise CaptureError(f"{path}: not a readable HDF5 file: {description['error']}")
    if "tunings" in description:
        return [_Tuning(since, tuple(frequencies_hz)) for since, frequencies_hz in description["tunings"]]
    chunks = {(top, left): (at, size, tuple(filters)) for top, left, at, size, filters in description["chunks"]}
    if any(set(filters) - {_DEFLATE, _SHUFFLE, _CHECKSUM} for _, _, filters in chunks.values()):
        raise CaptureError(f"{path}: its compression is not supported (only gzip is): unpack it with h5repack -f NONE")
    (length, channels), (height, width), file = description["shape"], description["chunk_shape"], whole_file(path)
    dtype, fill = np.dtype(description["component"]), bytes.fromhex(description["fill"])
    rows = _Rows(file, file.changed_ns(), dtype, (height, width), chunks, fill, channels, length)
    whole = _Block(None, description["rate"] and Fraction(*description["rate"]), rows)
    starts = description["starts"]
    blocks = [
        replace(_part(whole, first, end - first), since=since)
        for (since, first), end in zip(starts, [*(first for _, first in starts[1:]), length], strict=True)
        if 0 <= first < end <= length
    ]
    # The library fills gaps only in files without chunks.
    return [
        part
        for block in blocks
        for part in (_without_gaps(block) if scan or (description["contiguous"] and _has_fill(block.rows)) else [block])
    ]


def _has_fill(rows: _Rows) -> bool:
    """Return whether a spot check of a contiguous dataset finds any fill values, which mark gaps."""
    if not rows.chunks:
        return bool(_is_fill(rows.components(0, 1)).any())
    (offset, _, _), row_bytes = rows.chunks[0, 0], rows.channels * 2 * rows.dtype.itemsize
    positions = [*range(0, rows.length, _PROBED_EVERY), rows.length - 1]
    probes = rows.file.select((offset + (rows.first + at) * row_bytes, row_bytes) for at in positions)
    found = np.frombuffer(probes.read(0, len(positions) * row_bytes), rows.dtype)
    return bool(_is_fill(found.reshape(-1, rows.channels, 2)).any())


def _without_gaps(block: _Block) -> Iterator[_Block]:
    rows = block.rows
    pieces = (rows.components(at, min(_SCAN_ROWS, rows.length - at)) for at in range(0, rows.length, _SCAN_ROWS))
    gaps = _gaps(np.concatenate([_is_fill(piece) for piece in pieces]), at_ends=True)
    bounds = [0, *(edge for gap in gaps for edge in gap), rows.length]
    return (
        _part(block, begin, end - begin) for begin, end in zip(bounds[::2], bounds[1::2], strict=True) if begin < end
    )


def _is_fill(components: NDArray[Any]) -> NDArray[np.bool_]:
    """Return whether each row holds the fill value that marks gaps. The input shape is (rows, subchannels, 2)."""
    marked = np.isnan(components) if components.dtype.kind == "f" else components == np.iinfo(components.dtype).min
    is_fill: NDArray[np.bool_] = marked[:, 0, 0]
    if is_fill.any():
        is_fill = marked[..., 0].all(axis=1) if components.dtype.kind == "f" else marked.all(axis=(1, 2))
    return is_fill


def _gaps(filled: NDArray[np.bool_], *, at_ends: bool = False) -> list[list[int]]:
    """Return the start and end of each gap, which is a long sequence of fill values (unwritten samples).

    If `at_ends` is true, short sequences at the start or end of the data count too.
    """
    if not filled.any():
        return []
    edges = np.flatnonzero(np.diff(filled, prepend=False, append=False)).reshape(-1, 2)
    at_an_end = at_ends & ((edges[:, 0] == 0) | (edges[:, 1] == len(filled)))
    gaps: list[list[int]] = edges[(edges[:, 1] - edges[:, 0] >= _SHORTEST_GAP) | at_an_end].tolist()
    return gaps


@lru_cache(maxsize=_KEPT_CHUNKS)
def _unpacked(chunk: FileBytes, changed_ns: int, filters: tuple[int, ...], size: int, dtype: np.dtype[Any]) -> bytes:  # noqa: ARG001 - part of the key
    """Decompress an HDF5 chunk by reversing its filters. The result must have `size` bytes."""
    body = chunk.read(0, chunk.size)
    try:
        for applied in reversed(filters):
            if applied == _CHECKSUM:
                body = body[:-_CHECKSUM_BYTES]
            elif applied == _DEFLATE:
                body = zlib.decompressobj().decompress(body, size + _CHECKSUM_BYTES + 1)
            else:  # The first bytes of all samples come first, then the second ones.
                body = np.frombuffer(body, np.uint8, size).reshape(2 * dtype.itemsize, -1).T.tobytes() + body[size:]
    except zlib.error, ValueError:
        body = b""
    if len(body) != size:
        raise CaptureError(f"{chunk.path}: its compressed samples are damaged")
    return body
