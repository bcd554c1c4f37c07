import numpy as np
import pytest
from pydantic import ValidationError

from heimdall.wire.sigmf import Datatype, DatatypeError, SigmfMetadata

EXTENSION = {"name": "heimdall", "version": "1.0.0", "optional": False}
POINT = {"type": "Point", "coordinates": [7.6, 45.0]}


def metadata(*, captures=(), **changes):
    """Build minimal valid metadata, with changes to the global object."""
    info = {"core:datatype": "cf32_le", "core:sample_rate": 48_000, "core:extensions": [EXTENSION]} | changes
    return {"global": {k: v for k, v in info.items() if v is not None}, "captures": list(captures)}


def refusal(document):
    """Assert that the metadata is invalid, and return the text of its validation error."""
    with pytest.raises(ValidationError) as caught:
        SigmfMetadata.model_validate(document)
    return str(caught.value)


@pytest.mark.parametrize(
    ("name", "numpy_name", "sample_bytes"),
    [
        ("cf32_le", "<f4", 8),
        ("cf32_be", ">f4", 8),
        ("cf64_le", "<f8", 16),
        ("cf64_be", ">f8", 16),
        ("ci32_le", "<i4", 8),
        ("ci16_be", ">i2", 4),
        ("ci8", "|i1", 2),
        ("cu32_be", ">u4", 8),
        ("cu16_le", "<u2", 4),
        ("cu8", "|u1", 2),
    ],
)
def test_complex_datatypes_are_read(name, numpy_name, sample_bytes):
    """Each complex SigMF datatype maps to the right NumPy dtype and sample size."""
    datatype = Datatype.parse(name)
    assert (datatype.numpy_name, datatype.sample_bytes, datatype.name) == (numpy_name, sample_bytes, name)
    assert np.dtype(datatype.numpy_name).itemsize * 2 == sample_bytes


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("rf32_le", "real-valued"),
        ("ri16_le", "real-valued"),
        ("ru8", "real-valued"),
        ("cf32", "state the byte order"),
        ("ci16", "state the byte order"),
        ("ci8_le", "remove _le or _be"),
        ("cf16_le", "unknown"),
        ("ci64_le", "unknown"),
        ("CF32_LE", "unknown"),
        ("cf32_me", "unknown"),
        ("", "unknown"),
    ],
)
def test_unsupported_datatypes_are_rejected_with_the_reason(name, message):
    """Real, unknown and incomplete datatypes have different messages."""
    with pytest.raises(DatatypeError, match=message):
        Datatype.parse(name)


def test_datatype_with_a_trailing_newline_is_rejected():
    """The whole datatype string must match, with no trailing line feed."""
    with pytest.raises(DatatypeError):
        Datatype.parse("cf32_le\n")


def test_minimal_metadata_defaults_to_a_single_channel_job():
    """Only the datatype and sample rate are required, and other fields take their SigMF defaults."""
    read = SigmfMetadata.model_validate({"global": {"core:datatype": "cu8", "core:sample_rate": 1.0}})
    assert read.global_.num_channels == 1
    assert read.global_.samples is None
    assert read.center_frequency_hz is None
    assert read.capture_time is None


def test_frequency_and_time_come_from_the_first_capture():
    """Frequency and time are taken from the first capture segment, and the time string is kept unchanged."""
    captures = [
        {"core:frequency": 145.5e6, "core:datetime": "2026-01-01T00:00:00.123456789Z"},
        {"core:sample_start": 9, "core:frequency": 145.5e6},
    ]
    samples = [{"sample_start": 0, "sample_count": 9}]
    read = SigmfMetadata.model_validate(metadata(captures=captures, **{"heimdall:samples": samples}))
    assert read.center_frequency_hz == 145.5e6
    assert read.capture_time == "2026-01-01T00:00:00.123456789Z"


def test_captures_at_different_frequencies_are_rejected():
    """A job whose capture segments have different frequencies is rejected.

    A result has a single frequency, so each frequency needs its own job.
    """
    captures = [{"core:frequency": 145.5e6}, {"core:sample_start": 9, "core:frequency": 433e6}]
    samples = [{"sample_start": 0, "sample_count": 9}]
    with pytest.raises(ValidationError, match="one job per frequency"):
        SigmfMetadata.model_validate(metadata(captures=captures, **{"heimdall:samples": samples}))


def test_fields_from_optional_extensions_are_accepted():
    """Unknown optional fields are ignored."""
    document = metadata(**{"core:author": "x", "antenna:gain": 3.0})
    document["global"]["core:extensions"] = [EXTENSION, {"name": "antenna", "version": "9", "optional": True}]
    assert SigmfMetadata.model_validate(document).global_.datatype == "cf32_le"


@pytest.mark.parametrize(
    ("field", "value"),
    [("core:dataset", "x.sigmf-data"), ("core:metadata_only", True), ("core:trailing_bytes", 4)],
)
def test_global_fields_that_describe_a_file_layout_are_rejected(field, value):
    """Fields such as `core:dataset` are rejected, because they do not apply to a message body."""
    assert f"{field} applies only to files" in refusal(metadata(**{field: value}))


def test_header_bytes_field_is_rejected():
    """`core:header_bytes` is rejected, because a message body starts directly with the samples."""
    assert "core:header_bytes applies only to files" in refusal(metadata(captures=[{"core:header_bytes": 16}]))


@pytest.mark.parametrize("field", ["core:metadata_only", "core:trailing_bytes", "core:offset"])
def test_file_layout_fields_are_accepted_if_they_are_zero(field):
    """SigMF fields that describe a file's layout are accepted if their value is 0 or `false`.

    Some recorders write `false` or 0 instead of omitting the field.
    """
    SigmfMetadata.model_validate(metadata(captures=[{"core:header_bytes": 0}], **{field: 0}))


def test_non_zero_core_offset_is_rejected():
    """`core:offset` must be 0, because a message body contains the whole dataset."""
    assert "core:offset must be 0" in refusal(metadata(**{"core:offset": 1}))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"core:datatype": None}, "core:datatype"),
        ({"core:sample_rate": None}, "core:sample_rate"),
        ({"core:sample_rate": 0}, "core:sample_rate"),
        ({"core:sample_rate": -1.0}, "core:sample_rate"),
        ({"core:num_channels": 0}, "core:num_channels"),
        ({"core:num_channels": 65}, "core:num_channels"),
        ({"core:num_channels": 1.5}, "core:num_channels"),
        ({"heimdall:samples": []}, "heimdall:samples"),
        ({"heimdall:samples": [{"sample_start": -1, "sample_count": 1}]}, "sample_start"),
        ({"heimdall:samples": [{"sample_start": 0, "sample_count": 0}]}, "sample_count"),
        ({"heimdall:samples": [{"sample_start": 0, "sample_count": 1, "label": "x"}]}, "label"),
    ],
)
def test_invalid_field_is_named_in_the_error(changes, message):
    """The validation error includes the name of the missing or invalid field."""
    assert message in refusal(metadata(**changes))


def test_heimdall_fields_need_their_extension_declared():
    """SigMF requires extensions to be declared, and the error shows the declaration to add."""
    document = metadata(**{"heimdall:receivers": [{"id": "a", "geolocation": POINT}], "core:extensions": None})
    assert '"name": "heimdall"' in refusal(document)


def test_unknown_mandatory_extension_is_rejected():
    """Extensions that the publisher marks as mandatory must not be ignored."""
    assert "requires the extension 'antenna'" in refusal(
        metadata(**{"core:extensions": [EXTENSION, {"name": "antenna", "version": "1", "optional": False}]})
    )


@pytest.mark.parametrize(("version", "taken"), [("1.0.0", True), ("1.9", True), ("2.0.0", False), ("0.9", False)])
def test_the_extension_is_compatible_within_its_major_version(version, taken):
    """Only 1.x versions of the `heimdall` extension are accepted, as other major versions may be incompatible."""
    document = metadata(**{"core:extensions": [EXTENSION | {"version": version}]})
    if taken:
        SigmfMetadata.model_validate(document)
    else:
        assert "extension heimdall must have the same major version" in refusal(document)


@pytest.mark.parametrize(
    ("receivers", "message"),
    [
        ([{"id": "a", "geolocation": POINT}], "1 entries for 2 channels"),
        ([{"id": "a", "geolocation": POINT}, {"id": "a", "geolocation": POINT}], "have the same id"),
        ([{"id": "", "geolocation": POINT}, {"id": "b", "geolocation": POINT}], "receivers.0.id"),
        ([{"id": "a"}, {"id": "b", "geolocation": POINT}], "receivers.0.geolocation"),
        ([{"id": "a", "geolocation": POINT, "gain": 1}, {"id": "b", "geolocation": POINT}], "gain"),
    ],
)
def test_each_channel_needs_one_receiver_with_a_unique_id(receivers, message):
    """Number, ids and positions of the receivers are checked before any computation."""
    assert message in refusal(metadata(**{"core:num_channels": 2, "heimdall:receivers": receivers}))


@pytest.mark.parametrize("coordinates", [[181.0, 0.0], [0.0, 91.0], [7.6], [7.6, 45.0, 0.0, 1.0], [7.6, None]])
def test_invalid_receiver_coordinates_are_rejected(coordinates):
    """Coordinates must be a longitude within ±180°, a latitude within ±90° and an optional altitude."""
    receivers = [{"id": "a", "geolocation": {"type": "Point", "coordinates": coordinates}}]
    assert "coordinates" in refusal(metadata(**{"heimdall:receivers": receivers}))


def test_altitude_is_zero_where_not_given():
    """A receiver whose coordinates include no altitude gets an altitude of 0.

    The third coordinate is optional in RFC 7946.
    """
    receivers = [
        {"id": "a", "geolocation": {"type": "Point", "coordinates": [7.6, 45.0]}},
        {"id": "b", "geolocation": {"type": "Point", "coordinates": [7.6, 45.0, 600.0]}},
    ]
    read = SigmfMetadata.model_validate(metadata(**{"core:num_channels": 2, "heimdall:receivers": receivers}))
    assert read.global_.receivers is not None
    places = [receiver.geolocation for receiver in read.global_.receivers]
    assert [(place.longitude, place.latitude, place.altitude_m) for place in places] == [(7.6, 45, 0), (7.6, 45, 600)]


def test_discontinuous_captures_without_sample_ranges_are_rejected():
    """A recording with a gap cannot be located as one piece, so the error suggests `heimdall:samples`."""
    assert "list the windows to locate in heimdall:samples" in refusal(
        metadata(captures=[{}, {"core:sample_start": 9, "core:global_index": 10}])
    )


def test_invalid_capture_time_is_rejected():
    """An invalid `core:datetime` is rejected during metadata validation, before any computation."""
    assert "ISO 8601" in refusal(metadata(captures=[{"core:datetime": "yesterday"}]))


@pytest.mark.parametrize(
    ("later", "continues"),
    [
        ({}, True),
        (
            {
                "core:frequency": 1e8,
                "core:datetime": "2026-01-02T03:04:05.5Z",
                "core:global_index": 24_100,
                "x:gain": 3,
            },
            True,
        ),
        ({"core:frequency": 2e8}, False),
        ({"core:datetime": "2026-01-02T03:04:05.500002Z"}, False),
        ({"core:global_index": 24_101}, False),
        ({"x:gain": 4}, False),
    ],
)
def test_contiguous_capture_segments_are_treated_as_one(later, continues):
    """Several capture segments are accepted only if there is no retune, gap or other change between them."""
    first = {"core:frequency": 1e8, "core:datetime": "2026-01-02T03:04:05Z", "core:global_index": 100, "x:gain": 3}
    document = metadata(captures=[first, {"core:sample_start": 24_000} | later])
    if continues:
        assert SigmfMetadata.model_validate(document).capture_time == first["core:datetime"]
    else:
        assert "retuned or interrupted" in refusal(document)
