"""Make a job for each emission in a recording. The recording is read in pieces, so memory use is bounded."""

import hashlib
import logging
import math
from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise
from statistics import fmean
from typing import Final, NamedTuple

import numpy as np
import orjson

from heimdall.client.band.box import Box
from heimdall.client.band.cut import Cutter, narrow_rate_hz
from heimdall.client.band.detect import Detection, detect
from heimdall.client.band.emission import Emission
from heimdall.client.band.spectrogram import Grid, Levels, Spectrograms
from heimdall.client.in_process.cores import keep_freed_memory, using_all_cores
from heimdall.client.options import JobOptions
from heimdall.errors import CaptureError, option
from heimdall.errors.message import Message
from heimdall.inference.parsing.recording import CLIPPED_FRACTION
from heimdall.inputs.calibration.lapses import calibrated_channels
from heimdall.inputs.files.load import JOB_BYTES
from heimdall.inputs.job.capture import Capture, refuse_wrong_datatype, steadied
from heimdall.inputs.job.iq import sample_bytes
from heimdall.inputs.job.omissions import InputReport
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.numerics.signal.datatypes import full_scale_fraction
from heimdall.wire.sigmf import CLOCKS, Datatype
from heimdall.wire.time import NANOSECONDS

logger = logging.getLogger(__name__)

_WEAKEST_DB: Final = -5.0
"""Default minimum SNR, which is about the detection limit for long signals at three receivers."""
_EVIDENT_DB: Final = 6.0
"""SNR above which a detection is clearly a signal.

A weaker detection may be a spur, or a ripple in the spectrum of a signal that fills the whole band.
"""
_PIECE_SAMPLES: Final = 1 << 23
"""Number of samples processed at a time, summed over receivers.

These samples take 64 MiB, and about four copies of them exist at once.
"""
_MARGIN_ROWS: Final = 24
"""Number of extra spectrogram rows read at each end when a recording is processed in pieces.

The overlap keeps a packet on the boundary between two pieces from being cut in two.
"""
_MOST_PER_PIECE: Final = 2000
"""Maximum number of emissions per piece of a recording. It bounds the time spent on impulsive noise."""
_JOB_SAMPLES: Final = int(0.95 * JOB_BYTES / sample_bytes("cf32_le"))
"""Maximum number of IQ samples per job, summed over receivers.

It is 5 % below the job size limit, because an extracted signal's sample rate may be rounded up.
"""
_JOBS_PER_BOX: Final = 2
"""Maximum number of jobs per emission.

The rest of a longer emission is skipped. More samples would hardly improve the fix, because clock errors dominate.
"""
_KEPT_OF_ID: Final = 112
"""Maximum length of a job id's prefix, which leaves room to append the emission's number."""


class EmissionJob(NamedTuple):
    """An emission, together with the narrowband capture from which it is located.

    Attributes:
        levels: each receiver's power in the emission, relative to the noise.
        clipped: whether the wideband recording is clipped there. The narrowband samples no longer show this.
        seen: whether the emission was detected. It is False for the whole-band job that is tried when nothing stands
            out, whose signal-to-noise ratio is unknown.
    """

    emission: Emission
    capture: Capture
    levels: Levels
    clipped: bool
    seen: bool


class EmissionJobs:
    """Detects the emissions in a recording, and makes a job for each.

    Args:
        capture: recordings of three or more receivers. If its `transmitter` has a band, only that band is searched.
        options: options for the whole search. `job_id` becomes the prefix of each job's id. Without it, ids are derived
            from the jobs' content.
        min_snr_db: minimum SNR of an emission at the third strongest receiver. None keeps all detectable emissions.

    Attributes:
        steadied: the capture after clock-drift compensation. Remaining clock errors are corrected per emission.
        min_snr_db: the minimum SNR in effect.
        notes: messages that describe what has been skipped so far.
        searched: fraction of the recording for which jobs have been produced.

    Raises:
        CaptureError: the capture or an option is not valid for a search.
    """

    def __init__(self, capture: Capture, options: JobOptions, min_snr_db: float | None = None) -> None:
        self._report = options.get("report") or InputReport()
        refuse_wrong_datatype(capture)
        capture, _ = calibrated_channels(capture, self._report)
        self.steadied, self._options = steadied(capture), options
        self.min_snr_db = _WEAKEST_DB if min_snr_db is None else min_snr_db
        whole = self.steadied.corrected()
        _check(whole, options, self.min_snr_db)
        self._grid = Grid.of(capture.sample_rate)
        band_hz = capture.transmitter.band_hz if capture.transmitter else None
        self._bins = self._grid.bins_within(band_hz) if band_hz else slice(0, self._grid.bins)
        errors_ns = np.array([receiver.time_error_ns or 0.0 for receiver in whole.receivers])
        self._skipped = np.rint((errors_ns - errors_ns.min()) * capture.sample_rate / NANOSECONDS).astype(int).tolist()
        self._rows = self._grid.rows(capture.length - max(self._skipped))
        if not self._rows:
            raise CaptureError(
                f"the recordings overlap by only {capture.length - max(self._skipped)} samples, which is too short to "
                "search: record longer"
            )
        self._count = self._uncalibrated = 0
        self.notes: list[str] = []
        self.searched = 0.0

    def pieces(self) -> Iterator[list[EmissionJob]]:
        """Yield a list of jobs for each piece of the recording, in chronological order.

        Raises:
            CaptureError: a piece cannot be read, or is not finite.
        """
        keep_freed_memory()
        most_rows = max(_PIECE_SAMPLES // (self.steadied.num_channels * self._grid.row_samples), 4 * _MARGIN_ROWS)
        for first, last in _evenly(0, self._rows, most_rows):
            self.searched = last / self._rows
            with using_all_cores():
                jobs = list(self._jobs_of(first, last))
            yield jobs

    def _jobs_of(self, first: int, last: int) -> Iterator[EmissionJob]:
        """Yield the jobs for the piece of the recording between the spectrogram rows `first` and `last`."""
        grid, origin, end = self._grid, max(first - _MARGIN_ROWS, 0), min(last + _MARGIN_ROWS, self._rows)
        piece = self._read(origin * grid.row_samples, end * grid.row_samples + grid.bins // 2)
        datatype = Datatype.parse(self.steadied.datatype)
        clipped = fmean(full_scale_fraction(row[None], datatype) for row in piece.array()) > CLIPPED_FRACTION
        own = slice(first - origin, last - origin)
        detections = self._detect(piece, own, first)
        # A signal that fills the band looks like the noise floor.
        whole_band = Detection(Box(own, self._bins), np.ones(piece.num_channels, np.float32))
        if all(candidate.snr_db < _EVIDENT_DB for candidate in detections):
            detections.append(whole_band)
        cutter, offset_s = Cutter(piece), origin * grid.row_samples / grid.rate_hz
        for detection in detections:
            box = detection.box
            band_hz = grid.edge_hz(box.bins.start), grid.edge_hz(box.bins.stop)
            longest = int(_JOB_SAMPLES / piece.num_channels * grid.rate_hz / narrow_rate_hz(band_hz, grid.rate_hz))
            span = grid.sample(box.rows.start), grid.sample(box.rows.stop)
            for start, stop in _evenly(*span, max(longest, math.ceil((span[1] - span[0]) / _JOBS_PER_BOX))):
                spare = max(stop - start - longest, 0) // 2
                try:
                    narrow = cutter.cut(band_hz, start + spare, stop - spare)
                    capture = calibrated_channels(narrow, self._report)[0].corrected()
                except CaptureError as error:
                    self._uncalibrated += 1
                    self._report.add("emissions", Message(f"at {offset_s + start / grid.rate_hz:.3f} s: ", error))
                    if self._uncalibrated == 1:
                        self.notes.append(
                            Message("some emissions are left out; the first was left out because ", error)
                        )
                    continue
                emission = Emission(
                    job_id=self._next_id(capture),
                    band_hz=band_hz,
                    start_s=round(offset_s + start / grid.rate_hz, 6),
                    duration_s=round((stop - start) / grid.rate_hz, 6),
                    snr_db=round(detection.snr_db, 1),
                )
                yield EmissionJob(emission, capture, detection.levels, clipped, seen=detection is not whole_band)

    def _detect(self, piece: Capture, own: slice, first: int) -> list[Detection]:
        """Return the detections that belong to a piece of the recording, in chronological order.

        `own` selects the piece's spectrogram rows without its margins. They start at row `first` of the recording.
        """
        spectrograms = Spectrograms.of(piece.array(), self._grid)
        detections = detect(spectrograms, self._bins, _MOST_PER_PIECE)
        if len(detections) == _MOST_PER_PIECE:
            self.notes.append(
                f"too many emissions in the {piece.duration_s:.3g} s that start at "
                f"{self._grid.sample(first) / self._grid.rate_hz:.3g} s: only the {_MOST_PER_PIECE} strongest were "
                "located; search a narrower band to find the others"
            )
        kept = [
            Detection(Box(rows, detection.box.bins), detection.levels)
            for detection in detections
            if detection.snr_db >= self.min_snr_db
            and (rows := _owned(detection.box.rows, own, spectrograms.power.shape[1]))
        ]
        return sorted(kept, key=lambda detection: (detection.box.rows.start, detection.box.bins.start))

    def _read(self, start: int, stop: int) -> Capture:
        """Read a range of samples, with the receivers aligned in time to the nearest sample."""
        capture, rate_hz = self.steadied, self._grid.rate_hz
        iq = np.array(capture.read(start, stop), order="C", copy=any(self._skipped) or None)
        for skipped in set(self._skipped) - {0}:
            rows = [index for index, own in enumerate(self._skipped) if own == skipped]
            iq[rows] = capture.read(start + skipped, stop + skipped)[rows]
        for receiver, samples in zip(capture.receivers, iq, strict=True):
            if not np.isfinite(samples.view(np.float32)).all():
                raise CaptureError(
                    f"the samples of {receiver.id} contain NaN or infinity after {start / rate_hz:.3g} s"
                )
        receivers = [
            receiver.model_copy(
                update={"time_error_ns": (receiver.time_error_ns or 0.0) - skipped * NANOSECONDS / rate_hz}
            )
            if skipped
            else receiver
            for receiver, skipped in zip(capture.receivers, self._skipped, strict=True)
        ]
        clocks = {name: value for name, value in capture.description.items() if name == CLOCKS}
        return replace(capture.part(start, stop), samples=iq, channels=None, receivers=receivers, description=clocks)

    def _next_id(self, capture: Capture) -> str:
        """Return a deterministic id for the next job.

        If the same recording is searched again, the workers recognise the ids and return their stored results.
        """
        self._count += 1
        if (stem := self._options.get("job_id")) is None:
            digest = hashlib.sha256(orjson.dumps([capture.metadata(), self._options.get("confidence")]))
            digest.update(b"" if (within := self._options.get("within")) is None else repr(within).encode())
            digest.update(capture.array().data)
            stem = digest.hexdigest()[:16]
        return f"{stem[:_KEPT_OF_ID]}-e{self._count}"


def check_search(options: JobOptions, min_snr_db: float | None) -> None:
    """Raise CaptureError if an option is not valid when searching for all transmitters."""
    if options.get("session_id") is not None:
        raise CaptureError("a session id labels a single transmitter: omit it when locating all transmitters")
    if options.get("truth") is not None:
        raise CaptureError(
            "a ground truth is the position of a single transmitter: omit it when locating all transmitters"
        )
    if math.isnan(min_snr_db or 0.0):
        raise CaptureError("the minimum signal-to-noise ratio must be a number of decibels, such as 10")


def _check(capture: Capture, options: JobOptions, min_snr_db: float) -> None:
    if len(capture.receivers) < FEWEST_RECEIVERS:
        raise CaptureError(
            Message(
                f"locating all transmitters needs recordings from at least {FEWEST_RECEIVERS} receivers with "
                f"known positions, but there are {len(capture.receivers)}: give the positions with ",
                option.RECEIVERS,
            )
        )
    check_search(options, min_snr_db)
    if capture.windows:
        raise CaptureError(
            "the capture has windows, but locating all transmitters searches the whole recording: remove the windows"
        )
    capture.metadata()


def _evenly(start: int, stop: int, most: int) -> Iterator[tuple[int, int]]:
    """Divide a range into the fewest equal parts that are no longer than `most`."""
    count = -(-(stop - start) // most)
    return pairwise(start + (stop - start) * index // count for index in range(count + 1))


def _owned(rows: slice, own: slice, seen: int) -> slice | None:
    """Return the spectrogram rows of a detection, or None if it belongs to another piece of the recording.

    Each piece is analysed with margins that overlap its neighbours. A detection belongs to the piece that contains its
    midpoint. If it extends through a whole margin, it is cut at the piece's boundary.

    Args:
        rows: the rows of the detection.
        own: the rows of this piece, without the margins.
        seen: the number of rows analysed, including the margins.
    """
    if not own.start <= (rows.start + rows.stop) // 2 < own.stop:
        return None
    return slice(rows.start or own.start, own.stop if rows.stop == seen else rows.stop)
