"""Tests for formatting results as human-readable terminal output."""

import io
import re
from functools import partial

import pytest
from rich.console import Console

from heimdall.errors import LocalizationError
from heimdall.output.event_data import fix_rows
from heimdall.output.exports.cot import cot_event
from heimdall.output.problems import describe_error
from heimdall.output.terminal.streams import failure_row, fix_row
from heimdall.output.wording import format_age, format_area, format_decimal, format_dms, format_length
from heimdall.wire.events import FailedEvent
from heimdall.wire.problems import ErrorCode, Problem, ProblemError
from heimdall.wire.result import Coordinates
from heimdall_apps.cli.console.messages import stdout
from tests.support.answers import EUROPE, second_position, timed
from tests.support.fake_worker import batch_result, describe_result, problem, result


@pytest.mark.parametrize(
    ("latitude", "longitude", "shown"),
    [
        (45.044, 7.672, "45°02\u203238.4\u2033 N 7°40\u203219.2\u2033 E"),
        (-0.00001, -179.99999, "0°00\u203200.0\u2033 S 180°00\u203200.0\u2033 W"),
        (59.9999999, 0.0, "60°00\u203200.0\u2033 N 0°00\u203200.0\u2033 E"),
    ],
)
def test_rounded_seconds_carry_into_minutes_and_degrees(latitude: float, longitude: float, shown: str) -> None:
    """Seconds are never rounded up to 60.0."""
    assert format_dms(Coordinates(latitude=latitude, longitude=longitude)) == shown


def test_decimal_degrees_use_hemisphere_letters() -> None:
    """Negative coordinates are shown with S or W instead of a minus sign."""
    assert format_decimal(Coordinates(latitude=-33.85, longitude=-70.5)) == "33.850000° S 70.500000° W"


@pytest.mark.parametrize(
    ("metres", "shown"),
    [
        (0.0, "0 cm"),
        (0.023, "2.3 cm"),
        (0.4, "40 cm"),
        (0.999, "1.0 m"),
        (999.4, "999 m"),
        (999.6, "1.00 km"),
        (2410.0, "2.41 km"),
        (1.2345e6, "1,234 km"),
        (-1500.0, "-1.50 km"),
    ],
)
def test_lengths_are_formatted_in_a_suitable_unit(metres: float, shown: str) -> None:
    """Lengths are shown in cm, m or km, depending on their size."""
    assert format_length(metres) == shown


@pytest.mark.parametrize(("area_m2", "shown"), [(0.0123, "0.012 m²"), (4321.0, "4,321 m²"), (1.79e10, "17,900 km²")])
def test_areas_are_formatted_without_exponents(area_m2: float, shown: str) -> None:
    """Areas are shown in m² or km², never in scientific notation."""
    assert format_area(area_m2) == shown


@pytest.mark.parametrize(
    ("age_ms", "shown"),
    [(12.0, "12 ms"), (-3.0, "-3 ms"), (1500.0, "1.5 s"), (6e5, "10.0 min"), (1.9e11, "6.0 years"), (-2e3, "-2.0 s")],
)
def test_ages_are_formatted_in_a_suitable_unit(age_ms: float, shown: str) -> None:
    """Ages are shown in units from milliseconds to years."""
    assert format_age(age_ms) == shown


def test_error_list_does_not_repeat_the_main_error_detail() -> None:
    """An entry in `errors` shows only what is new: its JSON path, expected value or a different message."""
    errors = [
        ProblemError(detail="what was wrong with it", pointer="global/core:sample_rate", expected=48000),
        ProblemError(detail="what was wrong with it"),
        ProblemError(detail="something else"),
    ]
    console = Console(file=io.StringIO(), width=200)
    console.print(describe_error("iq", LocalizationError(problem("j", ErrorCode.SAMPLE_RATE_MISMATCH, errors))))
    shown = console.file.getvalue()
    assert "- global/core:sample_rate: expected: 48000" in shown
    assert "- something else" in shown
    assert shown.count("what was wrong with it") == 1


@pytest.mark.parametrize("name", ["truck:a:7", "amqp://[fd00::ab:1]:5672/", "[b]x[/b]"])
def test_names_are_printed_verbatim(capsys: pytest.CaptureFixture[str], name: str) -> None:
    """Text that looks like a Rich emoji code or style tag is not interpreted."""
    stdout().print(name)
    assert capsys.readouterr().out == f"{name}\n"


def test_non_utf8_file_name_is_printed_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    """Results and errors are printed even if the file name is not valid UTF-8."""
    stdout().print(describe_result("Gr\udcfcn.wav", result("j")))
    stdout().print(describe_result("Gr\udcfcn.wav", batch_result("j", 2)))
    stdout().print(describe_error("Gr\udcfcn.wav", LocalizationError(problem("j", ErrorCode.INTERNAL))))
    assert capsys.readouterr().out.count("Gr\\udcfcn.wav") == 4


def test_detailed_output_shows_failed_batch_items_and_omits_missing_fields() -> None:
    """A failed batch sample is shown with its error, and a missing value gets no line."""
    console = Console(file=io.StringIO(), width=200)
    console.print(describe_result("iq", batch_result("j", 2)))
    console.print(describe_result("bare", result("k", session_id=None, capture_time=None, confidence=0.8, flags=[])))
    shown = console.file.getvalue()
    assert "iq[1]: The IQ contains NaN" in shown
    assert "confidence    80% according to the model" in shown
    assert "confidence" not in printed(describe_result("a", result("j", confidence=0.3935)))
    assert shown.count("captured") == 1


def printed(renderable) -> str:
    """Render a Rich object on a wide terminal and return the text."""
    console = Console(file=io.StringIO(), width=200)
    console.print(renderable)
    return console.file.getvalue()


def test_output_shows_signal_band_propagation_and_second_position() -> None:
    """The output includes the measured band and time span, the assumed propagation and the second position."""
    answer = timed(EUROPE, propagation="sky", height_m=260e3, second_position=second_position(49.0, -5.0))
    shown = printed(describe_result("a", answer))
    assert "band          -1,500 to +2,500 Hz from the centre, found in the recording" in shown
    assert "span          20 s from 0.5 s" in shown
    assert "path          sky wave, reflected at a height of 260 km ± 26.0 km" in shown
    assert "also fits     49.000000° N 5.000000° W, 95% 2.41 km x 850 m @31°" in shown


@pytest.mark.parametrize(
    "show",
    [
        lambda fix: printed(describe_result("a", fix, verbose=True)),
        lambda fix: fix_row(fix, None),
        partial(cot_event, stale_s=1),
    ],
)
def test_unknown_flags_and_warnings_from_newer_workers_are_shown(show) -> None:
    """Unknown flags are shown by name and warning text is escaped. `stale` appears only as the capture's age."""
    warning = {"code": "later", "detail": "in words \x1b[2J"}
    shown = show(result("j", flags=["novel", "stale"], warnings=[warning], age_ms=6e5))
    assert "novel" in shown
    assert "in words \\u001b[2J" in shown
    assert "10.0 min" in shown
    assert not re.search(r"stale(?!=)|was old", shown)


def test_unknown_error_code_is_shown_with_its_reason() -> None:
    """An unknown error code and its reason appear in both the detailed error and the `follow` output."""
    later = Problem.model_validate(problem("j", ErrorCode.INTERNAL).model_dump() | {"code": "novel", "reason": "exact"})
    assert "(novel, exact)" in printed(describe_error("a", LocalizationError(later)))
    event = FailedEvent(event="localization.failed", timestamp="2026-01-01T00:00:00Z", data=later)
    assert "(novel, exact)" in failure_row(event)


@pytest.mark.parametrize(
    ("version", "alias", "shown"),
    [
        ("local", "local", "builtin (local, sha256:0123456789ab)"),
        ("3", "production", "builtin version 3 (production, sha256:0123456789ab)"),
        ("3", "local", "builtin version 3 (local, sha256:0123456789ab)"),
    ],
)
def test_version_is_shown_only_for_registered_models(version: str, alias: str, shown: str) -> None:
    """A local model is shown as "builtin (local, …)", without a version."""
    model = {"name": "builtin", "version": version, "alias": alias, "digest": f"sha256:{'0123456789abcdef' * 4}"}
    assert f"  model         {shown}\n" in printed(describe_result("a", result("j", model=model), verbose=True))


@pytest.mark.parametrize(
    ("flag", "doubted"), [("inconsistent", True), ("poor_geometry", True), ("unfamiliar", True), ("stale", False)]
)
def test_confidence_is_shown_with_a_caveat_if_a_quality_check_failed(flag: str, *, doubted: bool) -> None:
    """The caveat on a flagged fix's confidence appears both in the terminal and on the maps."""
    answer = result("j", confidence=0.8, flags=[flag])
    for shown in (printed(describe_result("a", answer)), dict(fix_rows(answer, answer))["Confidence"]):
        assert ("but this fix failed a quality check" in shown) == doubted
