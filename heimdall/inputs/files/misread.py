"""Refuse a file whose integers evidently have another datatype or byte order than stated.

A worker tests a job's bytes in the same way. But once the client has aligned, resampled or filtered the samples, they
are floats, and no longer show it.
"""

from collections.abc import Sequence

from heimdall.errors import CaptureError
from heimdall.inputs.files.recording import StoredCapture
from heimdall.numerics.signal.misread import TESTED_SAMPLES, why_misread
from heimdall.wire.sigmf import Datatype


class Misread(CaptureError):
    """A file's samples are not of the stated datatype. The other receivers' files probably share that fault."""


def refuse_misread(captures: Sequence[StoredCapture]) -> None:
    """Test the middle of a file's longest capture, and raise `Misread` if its datatype is wrong."""
    longest = max(captures, key=lambda capture: capture.length, default=None)
    if longest is None or not longest.samples.datatype.startswith(("ci", "cu")):
        return
    count = min(TESTED_SAMPLES, longest.length)
    body = longest.samples.read((longest.length - count) // 2, count)
    if isinstance(body, bytes) and (cause := why_misread(body, Datatype.parse(longest.samples.datatype))):
        raise Misread(f"{longest.title}: {cause}")
