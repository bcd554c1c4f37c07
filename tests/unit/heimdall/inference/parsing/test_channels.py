"""Tests of joining single-channel datasets into one multi-channel dataset."""

import io
import json
import struct

import numpy as np
import pytest

from heimdall.errors.jobs import ClaimMissing, MalformedIq, TooFewSamples, TooLarge
from heimdall.inference.parsing.channels import choose_channels
from heimdall.inference.parsing.reading import read_sigmf
from heimdall.inference.parsing.recording import decode_capture
from tests.support.models import metadata

IQ = (np.arange(8 * 100).reshape(4, 100, 2) / 2**15).view("<c16")[..., 0]
"""Four channels whose samples all differ, and are exact in every datatype."""


def saved(array):
    """Return the bytes that `numpy.save` writes for an array."""
    file = io.BytesIO()
    np.save(file, array)
    return file.getvalue()


def pairs(samples):
    """Return complex samples as 16-bit pairs of I and Q."""
    return (samples.view("<f8").reshape(-1, 2) * 2**15).astype("<i2")


def joined(files, sigmf, max_bytes=10_000, fewest=3):
    """Join files whose URLs end with their index."""
    views = [memoryview(file) if isinstance(file, bytes) else file for file in files]
    return choose_channels(
        views, [f"s3://iq/{index}" for index in range(len(files))], sigmf, max_bytes, fewest
    ).joined()


def join(files, stated=None, max_bytes=10_000):
    """Join files, and return the capture that a model would get, and the reasons for the absent receivers."""
    sigmf = json.dumps(stated or metadata(len(files)))
    fetched = joined(files, sigmf, max_bytes)
    capture = decode_capture(read_sigmf(fetched.sigmf or sigmf, fetched.dataset), 0)
    return capture, {receiver: fault.detail for receiver, fault in fetched.absent}


def of_lengths(lengths, windows=(), fewest=3):
    """Join files of these lengths. Return the indices of those left out, the ranges to locate, and what was cut."""
    stated = [{"sample_start": start, "sample_count": count} for start, count in windows]
    sigmf = json.dumps(metadata(len(lengths), **({"heimdall:samples": stated} if windows else {})))
    fetched = joined([IQ[0, :length].astype("<c8").tobytes() for length in lengths], sigmf, fewest=fewest)
    ranges = read_sigmf(fetched.sigmf or sigmf, fetched.dataset).ranges
    return [int(receiver.removeprefix("rx")) for receiver, _ in fetched.absent], list(ranges), fetched.cut


def test_files_of_different_lengths_and_types_give_their_common_part():
    """Each channel keeps its values and its start, whatever its file's type."""
    files = [saved(IQ[0]), saved(IQ[1, :97].astype(">c8")), saved(pairs(IQ[2])), IQ[3, :99].astype("<c8").tobytes()]
    capture, absent = join(files)
    np.testing.assert_array_equal(capture.samples, IQ[:, :97])
    assert absent == {}


@pytest.mark.parametrize(
    ("file", "reason"),
    [
        (ClaimMissing("it does not exist"), "does not exist"),
        (b"", "has no samples"),
        (saved(IQ[1])[:-5], "its header says"),
        (saved(np.ones(100)), "must be (N,) complex64"),
        (saved(IQ[1, :10]), "only 10 samples"),
        (b"<html>not found." * 50, "does not hold samples of cf32_le"),
        (saved(IQ[1] * 1e22), "does not hold samples of cf64_le"),
    ],
)
def test_receiver_without_a_usable_file_is_taken_out(file, reason):
    """The other receivers keep their own samples, at full length."""
    capture, absent = join([saved(IQ[0]), file, saved(IQ[2]), saved(IQ[3])])
    np.testing.assert_array_equal(capture.samples, IQ[[0, 2, 3]])
    assert [receiver.id for receiver in capture.receivers] == ["rx0", "rx2", "rx3"]
    assert list(absent) == ["rx1"]
    assert reason in absent["rx1"]


@pytest.mark.parametrize(
    ("lengths", "fewest", "left_out", "length", "blamed"),
    [
        ([100, 100, 100, 95], 3, [], 95, None),
        ([100, 100, 100, 94], 3, [3], 100, None),
        ([100, 26, 99, 0, 98], 3, [1, 3], 98, None),
        ([100, 10, 100], 3, [], 10, 1),
        ([100, 100, 60, 10], 3, [3], 60, 2),
        ([100, 100, 60, 59], 3, [], 59, 3),
        ([100, 100, 100, 30, 30, 30, 30], 3, [], 30, 3),
        ([100, 100, 100, 50], 4, [], 50, 3),
    ],
)
def test_short_file_is_left_out_if_enough_others_remain(lengths, fewest, left_out, length, blamed):
    """Otherwise the others are cut, no further than a fix needs, and the outcome names the file that caused it."""
    absent, ranges, cut = of_lengths(lengths, fewest=fewest)
    assert (absent, ranges) == (left_out, [(0, length)])
    assert cut is None if blamed is None else f"cut to the {length} samples of s3://iq/{blamed}," in cut


@pytest.mark.parametrize(
    ("lengths", "left_out", "last_count"),
    [
        ([100, 100, 100, 77], [3], 40),
        ([100, 100, 100, 80], [], 40),
        ([100, 100, 77], [], 37),
        ([80, 80, 77, 9], [3], 37),
    ],
)
def test_short_file_fails_no_window(lengths, left_out, last_count):
    """A file is whole if it has every window. If too few are, the last window is shortened, and the outcome says so."""
    absent, ranges, cut = of_lengths(lengths, [(0, 40), (40, 40)])
    assert (absent, ranges, cut is not None) == (left_out, [(0, 40), (40, last_count)], last_count < 40)


def test_window_that_too_few_files_reach_names_the_short_file():
    """A window that no file has is the job's own fault, as it is with a body."""
    with pytest.raises(TooFewSamples, match=r"samples\[1\] starts at sample 50, but .* 40 samples of s3://iq/2"):
        of_lengths([100, 100, 40], [(0, 40), (50, 40)])
    with pytest.raises(MalformedIq, match="ends at sample 101"):
        of_lengths([100, 100, 100], [(1, 100)])


def test_receiver_without_a_name_cannot_be_taken_out():
    """The channels after it would be mistaken for other receivers."""
    unnamed = {"global": {"core:datatype": "cf32_le", "core:num_channels": 2}}
    with pytest.raises(ClaimMissing):
        join([ClaimMissing("it does not exist"), saved(IQ[1])], unnamed)


def test_converted_files_must_fit_the_limit():
    """The limit holds for what is kept in memory, which a conversion can make larger than the files."""
    with pytest.raises(TooLarge, match="HEIMDALL_CLAIM_MAX_BYTES"):
        join([saved(pairs(IQ[0])), saved(IQ[1].astype("<c8"))], max_bytes=1599)


@pytest.mark.parametrize("header", ["{'descr': '<c8', 'shape': (", "{'descr': '<c8', 7: 1}", "{[]: 1}", "\0"])
def test_corrupt_numpy_header_raises_malformed_iq(header: str) -> None:
    """NumPy raises many exception types for a corrupt header, and none may become an internal error."""
    dataset = b"\x93NUMPY\x01\x00" + struct.pack("<H", len(header)) + header.encode()
    with pytest.raises(MalformedIq, match="not a readable numpy array"):
        joined([dataset], '{"global": {"core:datatype": "cf32_le"}}')
