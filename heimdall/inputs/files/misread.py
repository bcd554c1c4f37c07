"""Refuse a file that evidently has another datatype or byte order than stated, or all I before all Q.

A worker tests a job's bytes in the same way. But once the client has aligned, resampled or filtered the samples, they
no longer show it.
"""

from collections.abc import Sequence
from typing import Final

from heimdall.errors import CaptureError
from heimdall.inputs.files.recording import StoredCapture
from heimdall.inputs.job.iq import decode
from heimdall.numerics.signal.layouts import PLANAR_FRAMES, are_planes
from heimdall.numerics.signal.misread import middle_frame, tested_frames, why_misread
from heimdall.wire.sigmf import Datatype

_PLANAR: Final = (
    "it holds all I values and then all Q values, but they must alternate: write the complex array itself, or "
    "`np.stack([i, q], axis=-1)`"
)


class Misread(CaptureError):
    """A file's samples are not stored as stated. The other receivers' files probably share that fault."""


def refuse_misread(captures: Sequence[StoredCapture]) -> None:
    """Test a file's longest capture, and raise `Misread` if its datatype or its layout is wrong."""
    longest = max(captures, key=lambda capture: capture.length, default=None)
    if longest is None or not longest.samples.datatype.startswith("c"):
        return
    if cause := _other_datatype(longest) or _planar(longest):
        raise Misread(f"{longest.title}: {cause}")


def _other_datatype(capture: StoredCapture) -> str | None:
    if not capture.samples.datatype.startswith(("ci", "cu")):
        return None
    count = min(tested_frames(capture.channels), capture.length)
    body = capture.samples.read(middle_frame(capture.length, count), count)
    datatype = Datatype.parse(capture.samples.datatype)
    return why_misread(body, datatype, capture.channels) if isinstance(body, bytes) else None


def _planar(capture: StoredCapture) -> str | None:
    """Compare the middles of the file's two halves. Several channels are left to the model, which correlates them."""
    half = capture.length // 2
    count = min(PLANAR_FRAMES, half)
    if capture.channels > 1 or not count:
        return None
    pieces = [capture.samples.read(first + (half - count) // 2, count) for first in (0, half)]
    datatype = capture.samples.datatype
    first, second = (decode(piece, datatype, 1) if isinstance(piece, bytes) else piece for piece in pieces)
    return _PLANAR if are_planes(first.ravel(), second.ravel(), is_odd=bool(capture.length % 2)) else None
