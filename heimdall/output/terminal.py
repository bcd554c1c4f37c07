"""Format results and errors for the terminal."""

import math
from collections.abc import Sequence
from typing import Any, Final

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from heimdall.errors import HeimdallError, LocalizationError
from heimdall.geo.ellipse import ErrorEllipse, is_positive_definite, principal_axes
from heimdall.locating.confidence import CONFIDENCE_RADIUS_M, default_confidence
from heimdall.wire.problems import Problem, ProblemError
from heimdall.wire.result import (
    BatchResult,
    Coordinates,
    Ellipse,
    Fix,
    Flag,
    JobFields,
    JobResult,
    LocalizationResult,
    ModelReference,
    Quality,
    SignalPath,
    Timings,
)
from heimdall.wire.text import printable

FLAGS: Final[dict[str, str]] = {
    "few_receivers": "few receivers took part",
    "outside_area": "outside the model's area",
    "clipped": "over 1 % of the samples at full scale: reduce the gain",
    "inconsistent": "the receivers disagree",
    "poor_geometry": "poor geometry of the receivers",
    "unfamiliar": "unlike the training data",
}
CHECKED: Final[frozenset[Flag]] = frozenset({"inconsistent", "poor_geometry", "unfamiliar"})
"""Flags whose reasons are in `quality.notes`."""
_BAND_SOURCES: Final = {"found": "found in the recording", "stated": "as stated", "contract": "as the model states"}
_PROPAGATIONS: Final = {"ground": "ground wave", "sky": "sky wave", "line_of_sight": "line of sight"}
_KILOMETRE_M: Final = 1000.0
_MS_PER_S: Final = 1000.0
_DIGEST_SHOWN: Final = 19  # "blake3:" and twelve digits


def describe_result(name: str, answer: JobResult) -> RenderableType:
    """Format a result in detail."""
    name = printable(name)
    if isinstance(answer, BatchResult):
        samples = [_sample(name, sample) for sample in answer.predictions]
        return Group(*samples, *_job_lines(answer), Text())
    return Group(*_fix_lines(name, answer), *_job_lines(answer), Text())


def describe_error(name: str, error: HeimdallError) -> RenderableType:
    """Format an error with its remedy."""
    head = f"{printable(name) or 'heimdall'}: "
    if not isinstance(error, LocalizationError):
        return Text(f"{head}{printable(str(error))}", style="red")
    return Group(*_problem_lines(head, error.problem), Text(f"  what to do: {error.remedy}"))


def merged_geojson(answers: Sequence[JobResult]) -> dict[str, Any]:
    """Merge the GeoJSON of several results; a single one is returned unchanged."""
    collections = [fix.geojson for answer in answers for fix in _fixes(answer)]
    if len(collections) == 1:
        return collections[0]
    features = [feature for collection in collections for feature in collection["features"]]
    return {"type": "FeatureCollection", "features": features}


def format_dms(position: Coordinates) -> str:
    """Degrees, minutes and seconds, to 3 m."""
    latitude = _dms(position.latitude, "N", "S")
    return f"{latitude} {_dms(position.longitude, 'E', 'W')}"


def warnings(fix: Fix) -> list[str]:
    """Explain a fix's flags and warnings, and what could not be checked. An unknown flag is shown by its name.

    `stale` is left out: it says that the capture is old, which is shown as its age, and nothing about the position.
    """
    notes = fix.quality.notes if fix.quality else []
    plain = [FLAGS.get(flag, flag) for flag in fix.flags if flag != "stale" and (flag not in CHECKED or not notes)]
    return list(dict.fromkeys([*plain, *notes, *(warning.detail for warning in fix.warnings)]))


def is_doubtful(fix: Fix) -> bool:
    """Whether a check doubts the position."""
    return not CHECKED.isdisjoint(fix.flags)


def details(fix: Fix) -> list[tuple[str, str]]:
    """Labels and texts for what a fix says beyond its position, ellipses and warnings."""
    rows = []
    if second := fix.second_position:
        largest = max(second.ellipses, key=lambda ellipse: ellipse.confidence)
        rows.append(("also fits", f"{format_decimal(second.position)}, {format_ellipse(largest)}"))
    if signal := fix.signal:
        low, high = signal.band_hz
        source = _BAND_SOURCES.get(signal.source, signal.source)
        rows.append(("band", f"{low:+,.0f} to {high:+,.0f} Hz from the centre, {source}"))
        rows.append(("span", f"{signal.duration_s:.4g} s from {signal.start_s:.4g} s"))
    if fix.path:
        rows.append(("path", _path(fix.path)))
    if fix.quality:
        rows.append(("quality", _quality(fix.quality)))
    if fix.confidence is not None:
        rows.append(("confidence", _confidence(fix, fix.confidence)))
    if fix.receivers_used:
        rows.append(("receivers", ", ".join(receiver.id for receiver in fix.receivers_used)))
    if fix.receivers_ignored:
        rows.append(("ignored", ", ".join(f"{one.id} ({one.reason})" for one in fix.receivers_ignored)))
    return rows


def format_ellipse(ellipse: Ellipse | ErrorEllipse) -> str:
    """Confidence, semi-axes and azimuth."""
    axes = f"{format_length(ellipse.semi_major_m)} x {format_length(ellipse.semi_minor_m)}"
    return f"{ellipse.confidence * 100:g}% {axes} @{ellipse.azimuth_deg:.0f}°"


def format_capture(job: JobFields) -> str | None:
    """The time of a job's capture with its age; None if it has none."""
    if job.capture_time is None or job.age_ms is None:
        return job.capture_time
    return f"{job.capture_time}, {format_age(job.age_ms)} before it was located"


def format_model(model: ModelReference, *, with_digest: bool = False) -> str:
    """A model's name, version and alias. A local model is in no registry, so it has no version to show."""
    version = "" if model.version == model.alias == "local" else f" version {model.version}"
    digest = f", {model.digest[:_DIGEST_SHOWN]}" if with_digest else ""
    return f"{model.name}{version} ({model.alias}{digest})"


def format_cause(problem: Problem) -> str:
    """A problem's code, and its reason if it has one."""
    return f"{problem.code}, {problem.reason}" if problem.reason else problem.code


def format_decimal(position: Coordinates) -> str:
    """Decimal degrees with their hemispheres, to 0.1 m."""
    north = "N" if position.latitude >= 0 else "S"
    east = "E" if position.longitude >= 0 else "W"
    return f"{abs(position.latitude):.6f}° {north} {abs(position.longitude):.6f}° {east}"


def format_length(metres: float) -> str:
    """Format a length: metres up to one kilometre, kilometres above."""
    return f"{metres:.0f} m" if metres < _KILOMETRE_M else f"{metres / _KILOMETRE_M:.2f} km"


def format_age(age_ms: float) -> str:
    """Format a duration in a suitable unit."""
    seconds = abs(age_ms) / _MS_PER_S
    sign = "-" if age_ms < 0 else ""
    for unit, length in (("years", 31_557_600), ("days", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{sign}{seconds / length:.1f} {unit}"
    return f"{sign}{seconds:.1f} s" if seconds >= 1 else f"{age_ms:.0f} ms"


def _dms(degrees: float, positive: str, negative: str) -> str:
    # Tenths of a second as an integer, so that 59.96 becomes the next minute and never 60.0.
    tenths = round(abs(degrees) * 36000)
    minutes, tenths = divmod(tenths, 600)
    return f"{minutes // 60}°{minutes % 60:02d}\u2032{tenths / 10:04.1f}\u2033 {positive if degrees >= 0 else negative}"


def _fixes(answer: JobResult) -> list[Fix]:
    if isinstance(answer, LocalizationResult):
        return [answer]
    return [sample for sample in answer.predictions if not isinstance(sample, Problem)]


def _sample(name: str, sample: Fix | Problem) -> RenderableType:
    head = f"{name}[{getattr(sample, 'sample', '?')}]"
    return Group(*(_problem_lines(f"{head}: ", sample) if isinstance(sample, Problem) else _fix_lines(head, sample)))


def _fix_lines(name: str, fix: Fix) -> list[RenderableType]:
    return [
        Text.assemble(
            (name, "bold"), "  ", (format_decimal(fix.position), "bold green"), "  ", format_dms(fix.position)
        ),
        _ellipse_table(fix.ellipses),
        *(Text(f"  ! {printable(warning)}", style="yellow") for warning in warnings(fix)),
        *(_line(label, value) for label, value in details(fix)),
    ]


def _confidence(fix: Fix, confidence: float) -> str:
    """Say what the figure means: a fix does not tell whether it is the model's own, but the default can be computed."""
    derived = is_positive_definite(fix.covariance_m2) and math.isclose(
        confidence, default_confidence(*principal_axes(fix.covariance_m2)[:2]), abs_tol=1e-4
    )
    meaning = f"that it is within {CONFIDENCE_RADIUS_M / _KILOMETRE_M:g} km" if derived else "as the model states"
    doubt = ", but a check doubts this fix: do not rely on it" if is_doubtful(fix) else ""
    return f"{confidence:.0%} {meaning}{doubt}"


def _path(path: SignalPath) -> str:
    words = _PROPAGATIONS.get(path.propagation, path.propagation)
    if path.height_m is None:
        return words
    sigma = "" if path.height_sigma_m is None else f" ± {format_length(path.height_sigma_m)}"
    what = "reflected" if path.propagation == "sky" else "transmitter"
    return f"{words}, {what} at a height of {format_length(path.height_m)}{sigma}"


def _quality(quality: Quality) -> str:
    figures = {
        "dilution": quality.dop,
        "gap": quality.gap_deg,
        "consistency": quality.consistency,
        "unfamiliarity": quality.unfamiliarity,
    }
    parts = [
        f"{name} {value:.3g}{'°' if name == 'gap' else ''}" for name, value in figures.items() if value is not None
    ]
    return ", ".join([*parts, f"{quality.receivers_heard} receivers hear it"])


def _ellipse_table(ellipses: Sequence[Ellipse]) -> Table:
    table = Table(box=None, padding=(0, 2), header_style="dim")
    for column in ("confidence", "semi-major", "semi-minor", "azimuth", "area"):
        table.add_column(column, justify="right", no_wrap=True)
    for ellipse in ellipses:
        table.add_row(
            f"{ellipse.confidence * 100:g} %",
            format_length(ellipse.semi_major_m),
            format_length(ellipse.semi_minor_m),
            f"{ellipse.azimuth_deg:.0f}°",
            f"{ellipse.area_m2 / _KILOMETRE_M**2:.3g} km²",
        )
    return table


def _job_lines(answer: JobResult) -> list[RenderableType]:
    lines = [_line("model", format_model(answer.model, with_digest=True))]
    if captured := format_capture(answer):
        lines.append(_line("captured", captured))
    if answer.session_id is not None:
        lines.append(_line("session", answer.session_id))
    lines.append(_line("job", answer.job_id))
    lines.append(_line("took", f"{answer.timings_ms.total:.1f} ms"))
    lines.append(_line("of these", _stages(answer.timings_ms)))
    return [*lines]


def _stages(timings: Timings) -> str:
    stages = timings.model_dump(exclude={"total"})
    return ", ".join(f"{stage} {ms:.1f}" for stage, ms in stages.items())


def _problem_lines(head: str, problem: Problem) -> list[RenderableType]:
    lines: list[RenderableType] = [
        Text.assemble((f"{head}{printable(problem.title)}", "bold red"), f" ({printable(format_cause(problem))})"),
        Text(f"  {printable(problem.detail)}"),
    ]
    lines += [
        Text(f"  - {printable(line)}") for error in problem.errors or () if (line := _particular(error, problem.detail))
    ]
    if problem.job_id is not None:
        lines.append(Text(f"  job {printable(problem.job_id)}", style="dim"))
    return lines


def _particular(error: ProblemError, detail: str) -> str:
    """The part of an entry of `errors` that is not in the problem's detail; may be empty."""
    expected = None if error.expected is None else f"expected: {error.expected}"
    other = None if error.detail == detail else error.detail
    return ": ".join(part for part in (error.pointer, other, expected) if part)


def _line(label: str, value: str) -> Text:
    return Text.assemble((f"  {label:<11}", "dim"), printable(value))
