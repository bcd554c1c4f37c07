"""Read a job's SigMF metadata or JSON body, and check that body and metadata match."""

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain
from operator import attrgetter
from typing import Any, Final

import numpy as np
import orjson
from numpy.typing import NDArray
from pydantic import TypeAdapter, ValidationError

from heimdall.errors.jobs import (
    JobError,
    MalformedIq,
    MalformedMetadata,
    NonFiniteIq,
    TooLarge,
    UnsupportedDatatype,
)
from heimdall.inference.parsing.dates import date_of
from heimdall.inference.parsing.json_iq import read_json_iq
from heimdall.inference.parsing.recording import JobDataset, StatedArrivals
from heimdall.wire.forms import example
from heimdall.wire.geo import Receiver, Receivers
from heimdall.wire.job import MAX_JSON_BODY_BYTES, MAX_SIGMF_HEADER_BYTES, Arrivals, JsonJob
from heimdall.wire.problems import ProblemError
from heimdall.wire.sigmf import (
    MAX_CHANNELS,
    MAX_KNOWN_BYTES,
    MAX_SAMPLES_PER_JOB,
    Datatype,
    DatatypeError,
    SampleRange,
    SigmfMetadata,
    with_known_global,
)
from heimdall.wire.time import parse_datetime_ns

NO_SIGMF_HEADER: Final = (
    f"the header `sigmf` is missing: set it to the recording's metadata as JSON text, as in {{{example('global')}}}"
)
SIGMF_INSTEAD_OF_JSON: Final = "publish a SigMF Recording (application/octet-stream) instead"
_TIME: Final = re.compile(r'datetime": ?"([^"]*)"')
_ANY_TIME: Final = "1970-01-01T00:00:00Z"
_PAIR: Final = 2  # [i, q]
_EXACT_DELAY_NS: Final = 2**43
"""The largest delay, in nanoseconds, that a float64 represents to within a picosecond."""
_RECEIVER_FIELDS: Final = tuple(Receiver.model_fields)
_receiver_values: Final = attrgetter(
    *("geolocation.coordinates" if name == "geolocation" else name for name in _RECEIVER_FIELDS)
)
"""Extracts a receiver's fields as a tuple of plain values, which hashes faster than the pydantic model."""

_IQ_KEYS: Final = ("iq_data", "iq_samples")
_MOST_VALUES: Final = 10_000
"""Limit on the values of a JSON job besides its IQ. A valid job with the most receivers has about 1,000."""
_ADAPTERS: Final = {model: TypeAdapter[Any](model) for model in (SigmfMetadata, JsonJob, Arrivals)}


def read_sigmf(header: str | bytes | None, body: bytes) -> JobDataset:
    """Read the metadata of a SigMF Recording, and check the body's length. Does not decode the IQ.

    Raises:
        TooLarge: the metadata exceed 64 KiB, or the job has too many samples to locate.
        MalformedMetadata: they are not valid; `errors` names each field.
        UnsupportedDatatype: real-valued or unknown.
        MalformedIq: the body is not a whole number of samples, or a range lies outside it.
    """
    if header is None:
        raise MalformedMetadata(NO_SIGMF_HEADER)
    check_header_size(header)
    metadata, capture_time = _read_metadata(header)
    return sigmf_dataset(metadata, capture_time, body, len(body))


def check_header_size(header: str | bytes) -> None:
    """Raise TooLarge if a job's SigMF metadata exceed the limit."""
    if len(header) > MAX_SIGMF_HEADER_BYTES:
        raise TooLarge(f"the header `sigmf` has {len(header)} bytes; the limit is {MAX_SIGMF_HEADER_BYTES}")


def sigmf_dataset(metadata: SigmfMetadata, capture_time: str | None, body: bytes, size: int) -> JobDataset:
    """Return the dataset that valid metadata describe. See `read_sigmf` for the errors.

    Args:
        size: the size of the samples in bytes. A caller that holds them as arrays gives an empty `body`.
    """
    info = metadata.global_
    try:
        datatype = Datatype.parse(info.datatype)
    except DatatypeError as error:
        raise UnsupportedDatatype(
            str(error), [ProblemError(detail=str(error), pointer="global/core:datatype")]
        ) from None
    length = _length(size, datatype, info.num_channels)
    return JobDataset(
        datatype=datatype,
        body=body,
        channels=info.num_channels,
        ranges=_ranges(info.samples, length),
        batch=info.samples is not None,
        sample_rate=info.sample_rate,
        center_frequency_hz=metadata.center_frequency_hz,
        capture_time=capture_time,
        receivers=info.named,
        transmitter=metadata.transmitter,
        clocks=info.clocks,
    )


def read_json(body: bytes, limit: int = MAX_JSON_BODY_BYTES) -> JobDataset:
    """Read a JSON job: its IQ, or its times of arrival.

    Raises:
        TooLarge: the body has more than `limit` bytes, or the job has too many samples to locate.
        MalformedMetadata: it is not JSON, or a field is not valid.
        MalformedIq: `iq_data` or `iq_samples` is not a rectangular array of [i, q] pairs.
        NonFiniteIq: a number exceeds single precision.
    """
    if len(body) > limit:
        raise TooLarge(f"the JSON body has {len(body)} bytes, but the limit is {limit}: {SIGMF_INSTEAD_OF_JSON}")
    may_be_bloated = len(body) > 2 * _MOST_VALUES
    if (quick := read_json_iq(body)) is not None and not _has_arrivals(quick.document):
        if may_be_bloated:
            _refuse_bloated(quick.document)
        with suppress(JobError):  # It is found again below, where its message can quote the real document.
            return _read_iq_job(quick.document, quick.samples)
    document = _parse_json(body, "the body")
    if may_be_bloated:
        _refuse_bloated(document)
    if _has_arrivals(document):
        return read_arrivals_job(_validate(Arrivals, document), body)
    return _read_iq_job(document)


def _read_iq_job(document: Any, samples: tuple[NDArray[np.complex64], ...] = ()) -> JobDataset:
    """Read a parsed JSON job with IQ. If `samples` are given, they take the place of the document's IQ."""
    job = _validate(JsonJob, document)
    if (job.iq_data is None) == (job.iq_samples is None):
        raise MalformedMetadata(
            "a JSON job must have exactly one of `iq_data` and `iq_samples`, or receivers with `arrival_ns`"
        )
    batch = job.iq_samples is not None
    lists = job.iq_samples if job.iq_samples is not None else [job.iq_data]
    if (count := len(samples or lists)) > MAX_SAMPLES_PER_JOB:
        raise TooLarge(
            f"the job has {count} items in iq_samples, but the limit is {MAX_SAMPLES_PER_JOB}: split it into several "
            "jobs"
        )
    samples = samples or tuple(
        _complex_array(iq, f"iq_samples/{i}" if batch else "iq_data") for i, iq in enumerate(lists)
    )
    channels = {len(sample) for sample in samples}
    if len(channels) != 1:
        raise MalformedIq(f"iq_samples differ in their number of receivers: {sorted(channels)}")
    _check_receivers(job.receivers, channels.pop())
    return JobDataset(
        datatype=None,
        body=samples,
        channels=len(samples[0]),
        ranges=tuple((0, sample.shape[1]) for sample in samples),
        batch=batch,
        sample_rate=job.sample_rate,
        center_frequency_hz=job.center_frequency,
        capture_time=None,
        receivers=tuple(job.receivers or ()),
        session_id=job.session_id,
        cache_enabled=job.cache_enabled,
        transmitter=job.transmitter,
    )


def _refuse_bloated(document: Any) -> None:
    """Refuse a job before validation spends a kilobyte on each of a million faults. The IQ is checked as an array."""
    values, count = [document], 0
    while values:
        if isinstance(value := values.pop(), dict | list):
            count += len(value)
            if count > _MOST_VALUES:
                raise MalformedMetadata(f"the job has over {_MOST_VALUES} values besides its IQ: check its nesting")
            values += value if isinstance(value, list) else (value[key] for key in value if key not in _IQ_KEYS)


def _has_arrivals(document: Any) -> bool:
    receivers = document.get("receivers") if isinstance(document, dict) else None
    return isinstance(receivers, list) and any(isinstance(entry, dict) and "arrival_ns" in entry for entry in receivers)


def read_arrivals_job(job: Arrivals, body: bytes) -> JobDataset:
    """Convert a validated arrival-times job to a `JobDataset`. `body` is the job's JSON."""
    return JobDataset(
        datatype=None,
        body=body,
        channels=len(job.receivers),
        ranges=((0, 0),),
        batch=False,
        sample_rate=None,
        center_frequency_hz=job.center_frequency,
        capture_time=job.capture_time,
        receivers=Receivers(map(_receiver, map(_receiver_values, job.receivers))),
        session_id=job.session_id,
        cache_enabled=job.cache_enabled,
        transmitter=job.transmitter,
        arrivals=StatedArrivals(
            delays_ns([arrival.arrival_ns for arrival in job.receivers]),
            tuple([arrival.arrival_sigma_ns or 0.0 for arrival in job.receivers]),
            date_of(job),
        ),
    )


def delays_ns(stamps_ns: Sequence[float]) -> tuple[float, ...]:
    """Convert absolute timestamps to floating-point offsets from a reference timestamp, without losing precision.

    The reference is normally the first timestamp. If the timestamps are hours apart, the first may be faulty, so the
    reference is taken from the largest cluster of timestamps.
    """
    origin = stamps_ns[0]
    if max(stamps_ns) - min(stamps_ns) > _EXACT_DELAY_NS:
        origin = max(stamps_ns, key=lambda stamp: sum(abs(other - stamp) <= _EXACT_DELAY_NS for other in stamps_ns))
    # Whole nanoseconds are subtracted as integers: a float would round Unix time to 256 ns.
    start = int(origin)
    return tuple([float(stamp - start) for stamp in stamps_ns])


@lru_cache(maxsize=1024)
def _receiver(values: tuple[Any, ...]) -> Receiver:
    """Build a cached `Receiver` from its field values, so that jobs from one network share derived data."""
    fields = dict(zip(_RECEIVER_FIELDS, values, strict=True))
    return Receiver(**fields | {"geolocation": {"coordinates": fields["geolocation"]}})


def _read_metadata(header: str | bytes) -> tuple[SigmfMetadata, str | None]:
    """Validate a SigMF header, and return its metadata and capture time.

    Headers from one source usually differ only in the time, so the metadata is cached with a placeholder time. Use the
    returned capture time instead of the one in the metadata.
    """
    if match := _only_time(header):
        with suppress(ValueError, MalformedMetadata):  # Reported below, with the place in the original text.
            parse_datetime_ns(match[1])
            metadata = _known_metadata(match.string[: match.start(1)] + _ANY_TIME + match.string[match.end(1) :])
            if metadata.capture_time == _ANY_TIME:
                return metadata, match[1]
    metadata = _parse_metadata(header)
    return metadata, metadata.capture_time


def _only_time(header: str | bytes) -> re.Match[str] | None:
    """Find the `datetime` value in a SigMF header by regular expression, without parsing the JSON.

    Return None unless the header is short, mentions `datetime` exactly once, and has no escape sequences. An escape
    sequence could hide a second `datetime` key.
    """
    if not isinstance(header, str) or len(header) > MAX_KNOWN_BYTES or "\\" in header or header.count("datetime") != 1:
        return None
    return _TIME.search(header)


def _parse_metadata(header: str | bytes) -> SigmfMetadata:
    return _validate(SigmfMetadata, with_known_global(_parse_json(header, "the header `sigmf`")))


_known_metadata = lru_cache(maxsize=64)(_parse_metadata)


def _parse_json(text: str | bytes, what: str) -> Any:
    try:
        return orjson.loads(text)
    except orjson.JSONDecodeError as error:
        raise MalformedMetadata(f"{what} is not valid JSON: {error}") from None


def _validate[Model: (SigmfMetadata, JsonJob, Arrivals)](model: type[Model], document: Any) -> Model:
    try:
        return model.model_validate(document)
    except ValidationError as error:
        raise MalformedMetadata.explaining(error, of=_ADAPTERS[model]) from None


def _length(n_bytes: int, datatype: Datatype, channels: int) -> int:
    frame = datatype.sample_bytes * channels
    length, rest = divmod(n_bytes, frame)
    if rest or not length:
        raise MalformedIq(
            f"the body has {n_bytes} bytes, but {channels} channel(s) of {datatype.name} need a non-zero multiple of "
            f"{frame} bytes"
        )
    return length


def _ranges(samples: Sequence[SampleRange] | None, length: int) -> tuple[tuple[int, int], ...]:
    if samples is None:
        return ((0, length),)
    if len(samples) > MAX_SAMPLES_PER_JOB:
        raise TooLarge(
            f"heimdall:samples lists {len(samples)} windows, but the limit is {MAX_SAMPLES_PER_JOB}: split it into "
            "several jobs"
        )
    for index, sample in enumerate(samples):
        if sample.sample_start + sample.sample_count > length:
            raise MalformedIq(
                f"heimdall:samples[{index}] ends at sample {sample.sample_start + sample.sample_count}, but each "
                f"channel has only {length} samples"
            )
    return tuple((sample.sample_start, sample.sample_count) for sample in samples)


def _complex_array(iq: Any, pointer: str) -> NDArray[np.complex64]:
    shape = "[N][2] or [receiver][N][2]"
    if _scalars(iq) - {int, float, list}:
        raise MalformedIq(f"{pointer} contains something other than numbers: it must be {shape}")
    try:
        pairs = np.asarray(iq)
    except ValueError:
        raise MalformedIq(f"{pointer} is not a rectangular array: it must be {shape}") from None
    if pairs.dtype.kind not in "iuf":
        raise MalformedIq(f"{pointer} contains something other than numbers: it must be {shape}")
    if pairs.ndim not in (2, 3) or pairs.shape[-1] != _PAIR or not pairs.size:
        raise MalformedIq(f"{pointer} has the shape {list(pairs.shape)}; it must be {shape}")
    if np.abs(pairs).max() > np.finfo(np.float32).max:
        raise NonFiniteIq(f"{pointer} contains a number too large for single precision; full scale is 1")
    flat = (pairs.astype(np.float32) + 0.0).view(np.complex64)[..., 0]
    return flat[np.newaxis] if flat.ndim == 1 else flat


def _scalars(nested: list[Any]) -> set[type]:
    """Return the types of the innermost elements of nested lists, including `list` if the nesting is uneven.

    The types must be checked before the lists are converted to an array. If one element were a long string, numpy would
    allocate that string's length for every element.
    """
    level: list[Any] = nested
    while (kinds := set(map(type, level))) == {list}:
        level = list(chain.from_iterable(level))
    return kinds


def _check_receivers(receivers: Sequence[Receiver] | None, channels: int) -> None:
    if channels > MAX_CHANNELS:
        raise TooLarge(f"the job has {channels} receivers, but the limit is {MAX_CHANNELS}")
    if receivers is None:
        return
    if len(receivers) != channels:
        raise MalformedMetadata(
            f"`receivers` has {len(receivers)} entries, but the IQ has {channels} channels: give one receiver per "
            "channel"
        )
    ids = [receiver.id for receiver in receivers]
    if len(set(ids)) != channels:
        raise MalformedMetadata(f"two receivers have the same id, {max(ids, key=ids.count)!r}")
