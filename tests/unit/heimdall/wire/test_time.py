import re
from datetime import UTC, datetime, timedelta, timezone

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heimdall.wire.time import format_datetime_ns, parse_datetime_ns

SECONDS_OF_9999 = 253_402_300_799
instants_ns = st.integers(
    min_value=int(datetime(1000, 1, 1, tzinfo=UTC).timestamp()) * 10**9, max_value=SECONDS_OF_9999 * 10**9 + 999_999_999
)


@given(instants_ns)
def test_formatting_and_parsing_round_trip_to_the_nanosecond(instant_ns):
    """Every nanosecond of the years 1000 to 9999 survives a round trip."""
    assert parse_datetime_ns(format_datetime_ns(instant_ns)) == instant_ns


@given(st.datetimes(min_value=datetime(1, 1, 2), max_value=datetime(9999, 12, 30)), st.integers(-1439, 1439))  # noqa: DTZ001
def test_utc_offsets_are_applied_correctly(local, minutes):
    """A time with any UTC offset is parsed to the same instant as `datetime` gives."""
    zone = timezone(timedelta(minutes=minutes))
    whole = local.replace(microsecond=0, tzinfo=zone)
    epoch = datetime(1970, 1, 1, tzinfo=UTC)
    assert parse_datetime_ns(whole.isoformat()) == (whole - epoch) // timedelta(seconds=1) * 10**9


@given(st.text("0123456789", min_size=1, max_size=18))
def test_fractional_seconds_are_truncated_to_nine_digits(digits):
    """Nanoseconds are read from the digits, not through a float; digits after the ninth are dropped."""
    expected = int((digits + "000000000")[:9])
    assert parse_datetime_ns(f"1970-01-01T00:00:00.{digits}Z") == expected


def test_nanoseconds_are_not_truncated_to_microseconds():
    """All nine fractional digits are kept, whereas Python's `datetime` would lose the last three."""
    whole = int(datetime(2020, 1, 9, 15, 0, 2, tzinfo=UTC).timestamp())
    assert parse_datetime_ns("2020-01-09T15:00:02.123456789Z") == whole * 10**9 + 123_456_789


@pytest.mark.parametrize("text", ["2020-01-09T15:00:02", "2020-01-09t15:00:02z", "2020-01-09T16:30:02+01:30"])
def test_missing_time_zone_means_utc_and_lower_case_is_accepted(text):
    """RFC 3339 allows a lower-case "t" and "z", and a SigMF time without a zone is in UTC."""
    assert parse_datetime_ns(text) == parse_datetime_ns("2020-01-09T15:00:02Z")


def test_instants_before_1970_are_negative():
    """The last nanosecond of 1969 is parsed as -1 and formatted back correctly."""
    assert parse_datetime_ns("1969-12-31T23:59:59.999999999Z") == -1
    assert format_datetime_ns(-1) == "1969-12-31T23:59:59.999999999Z"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "2020-01-09",
        "2020-01-09 15:00:02Z",
        "2020-13-09T15:00:02Z",
        "2020-01-09T25:00:02Z",
        "2020-01-09T15:00:61Z",
        "2020-01-09T15:00:02.Z",
        "2020-01-09T15:00:02.1234567890123456789Z",
        "2020-01-09T15:00:02+1:00",
        "2020-01-09T15:00:02+24:00",
        "٢٠٢٠-01-09T15:00:02Z",
        " 2020-01-09T15:00:02Z",
        "1578582002",
    ],
)
def test_malformed_datetimes_are_rejected(text):
    """A date without a time, an out-of-range field, too many decimals or non-ASCII digits raise `ValueError`."""
    with pytest.raises(ValueError, match=r".+"):
        parse_datetime_ns(text)


def test_datetime_with_a_trailing_newline_is_rejected():
    """The whole datetime string must match, with no trailing line feed."""
    with pytest.raises(ValueError, match="ISO 8601"):
        parse_datetime_ns("2020-01-09T15:00:02Z\n")


def test_formatted_times_have_nine_decimals_and_a_z_suffix():
    """Times are formatted as RFC 3339 in UTC with nine decimals, even for whole seconds."""
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}Z", format_datetime_ns(0))
    assert format_datetime_ns(1_000_000_005) == "1970-01-01T00:00:01.000000005Z"


@pytest.mark.parametrize("text", ["9999-12-31T23:59:59-14:00", "0001-01-01T00:00:00+14:00"])
def test_time_outside_the_years_1_to_9999_is_rejected(text):
    """A time is rejected if its UTC offset moves it into a year that cannot be formatted."""
    with pytest.raises(ValueError, match="year"):
        parse_datetime_ns(text)
    assert format_datetime_ns(parse_datetime_ns("9999-12-31T23:59:59Z")).startswith("9999")
