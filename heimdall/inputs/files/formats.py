"""The table of supported file formats, and functions that open a recording in any of them."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.errors.option import Option
from heimdall.inputs.files.alignment import Aligned
from heimdall.inputs.files.misread import refuse_misread
from heimdall.inputs.files.notes import LeftOut
from heimdall.inputs.files.readers.arrays import open_hdf5, open_mat, open_npy, open_npz
from heimdall.inputs.files.readers.gnuradio import has_headers, open_gnuradio
from heimdall.inputs.files.readers.hints import PORTAPACK_SUFFIXES, hints_in_name
from heimdall.inputs.files.readers.magic import WAVE, head
from heimdall.inputs.files.readers.raw_iq import BY_SUFFIX, STDIN, open_raw
from heimdall.inputs.files.readers.sdriq import is_sdriq, open_sdriq
from heimdall.inputs.files.readers.wav import open_wav
from heimdall.inputs.files.reading import ReadOptions, band_offsets
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.files.samples import UnreadableFile, implausible
from heimdall.inputs.files.sidecars import missing
from heimdall.inputs.files.sigmf.archive import open_archive
from heimdall.inputs.files.sigmf.collection import open_collection
from heimdall.inputs.files.sigmf.metadata import (
    ARCHIVE_SUFFIX,
    COLLECTION_SUFFIX,
    COMPRESSED_SUFFIXES,
    DATA_SUFFIX,
    META_SUFFIX,
)
from heimdall.inputs.files.sigmf.recording import open_sigmf
from heimdall.inputs.files.windows import Stretch
from heimdall.inputs.job.capture import checked_metadata
from heimdall.wire.transmitter import Transmitter

Opener = Callable[[Path, ReadOptions], Sequence[StoredCapture | Aligned]]
Source = StoredCapture | Aligned
"""A recording with one or more receivers."""
_LOOKED_AT: Final = 4096
_PREFIXES: Final = {"k": 1e3, "M": 1e6, "G": 1e9}
_NARROWEST_BAND_HZ: Final = 45.0
"""Bandwidth below which `--band` causes a warning, since such narrow signals carry little timing information.

The limit is just below the 50 Hz bandwidth of FT8.
"""


def _open_raw(path: Path, options: ReadOptions) -> list[StoredCapture]:
    return [open_raw(path, options)]


@dataclass(frozen=True, slots=True)
class Format:
    """A file format.

    Attributes:
        name: for display.
        files: typical file names, for display.
        suffixes: identify the format in a folder; empty if another entry has the same suffixes.
        metadata: the metadata that the file contains; the user gives the rest as options.
        open: opens a file.
        extra: the package extra that it needs, or None.
    """

    name: str
    files: str
    suffixes: frozenset[str]
    metadata: str
    open: Opener
    extra: str | None = None


_PLAIN: Final = frozenset(BY_SUFFIX) - PORTAPACK_SUFFIXES
_ARCHIVES: Final = (ARCHIVE_SUFFIX, *COMPRESSED_SUFFIXES)
_NOTHING: Final[frozenset[str]] = frozenset()

FORMATS: Final = (
    Format("SigMF recording", ".sigmf-meta .sigmf-data", frozenset({META_SUFFIX}), "all", open_sigmf),
    Format("SigMF collection", COLLECTION_SUFFIX, frozenset({COLLECTION_SUFFIX}), "all", open_collection),
    Format("SigMF archive", " ".join(_ARCHIVES), frozenset(_ARCHIVES), "all", open_archive),
    Format(
        "WAV, RF64, BW64 of SDR#, HDSDR, SDRuno, SDR++, SDR Console",
        ".wav .rf64 .bw64",
        frozenset({".wav", ".rf64", ".bw64"}),
        "datatype, rate; frequency and time if in `auxi` or the name",
        open_wav,
    ),
    Format(
        "KiwiSDR", "TIME_FREQ[_NAME]_iq.wav", _NOTHING, "datatype, rate, frequency, time to the nanosecond", open_wav
    ),
    Format("SDRangel", ".sdriq", frozenset({".sdriq"}), "datatype, rate, frequency, time", open_sdriq),
    Format(
        "GNU Radio File Meta Sink",
        "any; headers inline or in .hdr",
        _NOTHING,
        "datatype, rate, frequency, time",
        open_gnuradio,
    ),
    Format("gqrx", "gqrx_DATE_TIME_FREQ_RATE_fc.raw", _NOTHING, "datatype, rate, frequency, time", _open_raw),
    Format("rtl_433", "g001_433.92M_250k.cu8", _NOTHING, "datatype, rate, frequency", _open_raw),
    Format("PortaPack", ".C16 .C8 with .TXT", PORTAPACK_SUFFIXES, "datatype, rate, frequency", _open_raw),
    Format("raw IQ", " ".join(sorted(_PLAIN)), _PLAIN, "datatype (suffix)", _open_raw),
    Format("numpy array", ".npy", frozenset({".npy"}), "datatype", open_npy),
    Format(
        "numpy archive", ".npz", frozenset({".npz"}), "datatype; rate and frequency if it has such variables", open_npz
    ),
    Format("MATLAB", ".mat", frozenset({".mat"}), "datatype; rate and frequency if it has such variables", open_mat),
    Format("MATLAB 7.3", ".mat", _NOTHING, "datatype; rate and frequency if it has such variables", open_mat, "hdf5"),
    Format(
        "HDF5",
        ".h5 .hdf5",
        frozenset({".h5", ".hdf5"}),
        "datatype; rate and frequency if it has such variables",
        open_hdf5,
        "hdf5",
    ),
    Format(
        "Digital RF",
        "rf@….h5 drf_properties.h5",
        _NOTHING,
        "datatype, rate, time; frequency (metadata)",
        open_hdf5,
        "hdf5",
    ),
)
_OPENERS: Final[dict[str, Opener]] = {
    DATA_SUFFIX: open_sigmf,
    **{suffix: file_format.open for file_format in FORMATS for suffix in file_format.suffixes},
}


def is_growing(source: Source) -> bool:
    """Return whether a watched recording is still being written, so that it may gain more samples."""
    return isinstance(source, StoredCapture) and source.growing


def is_known(path: Path) -> bool:
    """Return whether a file's name identifies it as a recording."""
    return _suffix(path) in _OPENERS.keys() - {DATA_SUFFIX} or hints_in_name(path.name).datatype is not None


def has_recording_suffix(path: Path) -> bool:
    """Return whether a file is a recording or its samples, and not merely named after one."""
    return _suffix(path) in _OPENERS or (_suffix(path) == ".raw" and is_known(path))


def opener(path: Path) -> Opener:
    """Return the function that opens a file. Known headers are checked before falling back to raw IQ.

    Raises:
        CaptureError: the file is unreadable.
    """
    by_suffix = _OPENERS.get(_suffix(path), _open_raw)
    if by_suffix is not _open_raw:
        return by_suffix
    if head(path).startswith(WAVE):
        return open_wav
    if is_sdriq(path):
        return open_sdriq
    return open_gnuradio if has_headers(path) else _open_raw


def _suffix(path: Path) -> str:
    return next((suffix for suffix in COMPRESSED_SUFFIXES if path.name.lower().endswith(suffix)), path.suffix.lower())


def open_sources(path: Path, options: ReadOptions) -> list[Source]:
    """Open a file in any supported format, and return one source for each capture in it.

    Raises:
        CaptureError: the file cannot be read as IQ; the message says what would be right.
    """
    sources = open_untested(path, options)
    refuse_misread([source for source in sources if isinstance(source, StoredCapture)])
    return sources


def open_untested(path: Path, options: ReadOptions) -> list[Source]:
    """Like `open_sources`, but do not test the samples' datatype. Use this only to learn what a file describes."""
    if str(path) == STDIN:
        raise CaptureError("standard input cannot be used here: write it to a file, or use `heimdall locate -`")
    if not path.is_file():
        raise CaptureError(f"{path}: {missing(path)}")
    return all_with_options([_with_level_note(source) for source in opener(path)(path, options)], options)


def all_with_options[AnySource: Source](sources: Sequence[AnySource], options: ReadOptions) -> list[AnySource]:
    """Apply the user's information about the transmitter, such as its band, to each recording.

    A recording that lacks the requested band is skipped with a message, provided that it is only an extra time span in
    which some receivers are missing.
    """
    kept, notes = [], list[str]()
    for source in sources:
        try:
            kept.append(with_options(source, options))
        except CaptureError as error:
            if not (isinstance(source, Aligned) and source.is_further):
                raise
            notes += [*source.notes, LeftOut(Message(error, f"; capture {source.index} is left out"), "captures")]
    if notes:
        kept[0] = replace(kept[0], notes=(*kept[0].notes, *notes))
    return kept


def with_options[AnySource: Source](source: AnySource, options: ReadOptions) -> AnySource:
    """Apply the user's information about the transmitter, such as its band, to a source.

    Raises:
        CaptureError: the band was not recorded.
    """
    given = {} if options.transmitter is None else options.transmitter.model_dump(exclude_none=True)
    if (edges_hz := options.band_hz or given.get("band_hz")) is not None:
        centre_hz, half_hz = source.center_frequency, source.sample_rate / 2
        if options.band_hz and centre_hz:
            _refuse_missing_unit(source.title, edges_hz, (centre_hz - half_hz, centre_hz + half_hz))
        given["band_hz"] = band_offsets(edges_hz, centre_hz if options.band_hz else None, source.sample_rate)
        if given["band_hz"] is None:
            unknown = Message("an unknown frequency (give ", option.FREQUENCY, ")")
            around = unknown if centre_hz is None else f"{centre_hz:.12g} Hz"
            raise CaptureError(
                Message(
                    f"{source.title}: ",
                    option.BAND,
                    f" {edges_hz[0]:.12g} to {edges_hz[1]:.12g} Hz was not recorded: the recording covers "
                    f"±{half_hz:.6g} Hz around ",
                    around,
                )
            )
        if (width_hz := edges_hz[1] - edges_hz[0]) < _NARROWEST_BAND_HZ:
            note = Message(
                option.BAND, f" is only {width_hz:.3g} Hz wide; its edges are read as hertz, so write 5 kHz as 5e3"
            )
            source = replace(source, notes=(*source.notes, note))
    if not given:
        return source
    own = {} if source.transmitter is None else source.transmitter.model_dump()
    if given.keys() & {"propagation", "height_m"}:  # These belong together.
        own = {"band_hz": own.get("band_hz")}
    return replace(source, transmitter=Transmitter.model_validate(own | given))


def _refuse_missing_unit(title: str, edges: tuple[float, float], recorded_hz: tuple[float, float]) -> None:
    """Raise CaptureError if a band's edges make sense only in kHz, MHz or GHz, which suggests a forgotten unit."""
    low, high = edges
    lowest_hz, highest_hz = recorded_hz
    if lowest_hz <= 0 or low >= lowest_hz:
        return
    for prefix, factor in _PREFIXES.items():
        meant_high = high if high >= lowest_hz else high * factor  # As in 144.99:145.01M.
        if lowest_hz <= low * factor < meant_high <= highest_hz:
            typed = f"{low:.12g}{prefix}:{meant_high / factor:.12g}{prefix}"
            meant = Option(typed, f"({low * factor:.12g}, {meant_high:.12g})")
            raise CaptureError(
                Message(
                    f"{title}: ",
                    option.BAND,
                    " seems to lack a unit, and would be read as hertz: write ",
                    meant,
                    Option("; offsets from the centre frequency need a sign, as in +300:+3000", ""),
                )
            )


def _with_level_note(source: Source) -> Source:
    """Add a warning to the source if its first few floating-point samples have implausible values."""
    if not isinstance(source, StoredCapture) or not source.samples.datatype.startswith("cf"):
        return source
    first = source.samples.read(0, min(_LOOKED_AT, source.length))
    note = implausible(first, source.samples.datatype, source.title)
    return source if note is None else replace(source, notes=(*source.notes, note))


def check(source: Source) -> None:
    """Raise CaptureError, naming the file, if a recording's metadata are not valid for publishing."""
    try:
        checked_metadata(source.read(Stretch(0, 0, 1 / source.sample_rate), None))
    except UnreadableFile:
        raise
    except CaptureError as error:
        raise CaptureError(Message(f"{source.title}: ", error)) from None
