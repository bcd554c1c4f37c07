"""Decide what to do about single-channel files of different lengths: leave the short ones out, or cut the others.

Lengths are in samples, and are keyed by the index of their file.
"""

from collections.abc import Mapping, Sequence
from statistics import median
from typing import Final, NamedTuple

from heimdall.errors.jobs import JobError, TooFewSamples
from heimdall.wire.sigmf import SampleRange

_WHOLE_SHARE: Final = 0.95
"""Recorders stop a few buffers apart. One that lacks more has stopped early, perhaps before the signal began."""


class CommonPart(NamedTuple):
    """The part that all used files have.

    Attributes:
        windows: the job's windows, shortened to end within it.
        cut: a sentence that says what was lost, unless that is no more than recorders usually differ.
    """

    length: int
    windows: Sequence[SampleRange]
    cut: str | None


def short_files(
    lengths: Mapping[int, int], urls: Sequence[str], windows: Sequence[SampleRange], fewest: int
) -> dict[int, JobError]:
    """Return the faults of the files that should be left out for being short.

    In a job with windows, a file is whole if it has all of them. If fewer than `fewest` files are whole, the longest of
    the others stay too.
    """
    if len(lengths) <= fewest:
        return {}
    if windows:
        whole: float = _end(windows)
        comparison = f"the windows need {whole}"
    else:
        usual = median(lengths.values())
        whole, comparison = _WHOLE_SHARE * usual, f"others have {usual:.0f}"
    reached_by_enough = sorted(lengths.values())[-fewest]
    if reached_by_enough < whole:  # All are cut anyway, so a file of nearly that length costs little more.
        whole = _WHOLE_SHARE * reached_by_enough
    return {
        index: TooFewSamples(f"{urls[index]} has only {length} samples, while {comparison}")
        for index, length in lengths.items()
        if length < whole
    }


def common_part(lengths: Mapping[int, int], urls: Sequence[str], windows: Sequence[SampleRange]) -> CommonPart:
    """Cut the files to the shortest one.

    Raises:
        TooFewSamples: nothing is left of a window.
    """
    shortest = min(lengths, key=lengths.__getitem__)
    length, longest = lengths[shortest], max(lengths.values())
    cut = (
        f"all files were cut to the {length} samples of {urls[shortest]}, although the longest has {longest}: "
        "check why that recording ended early"
    )
    if not windows:
        return CommonPart(length, windows, cut if length < _WHOLE_SHARE * longest else None)
    if not length < _end(windows) <= longest:  # Windows that no file has are the job's fault, which is reported later.
        return CommonPart(length, windows, None)
    for index, window in enumerate(windows):
        if window.sample_start >= length:
            raise TooFewSamples(f"heimdall:samples[{index}] starts at sample {window.sample_start}, but {cut}")
    shortened = [
        window.model_copy(update={"sample_count": min(window.sample_count, length - window.sample_start)})
        for window in windows
    ]
    return CommonPart(length, shortened, cut)


def _end(windows: Sequence[SampleRange]) -> int:
    return max(window.sample_start + window.sample_count for window in windows)
