"""Format positions, ellipses, quantities and warnings consistently for all outputs."""

import math
from typing import Final

from heimdall.inference.fields.confidence import default_confidence
from heimdall.numerics.geo.ellipse import ErrorEllipse, is_positive_definite, principal_axes
from heimdall.numerics.geo.local_frame import LocalFrame
from heimdall.wire.result import (
    Coordinates,
    Ellipse,
    Fix,
    Flag,
    JobFields,
    LocalPosition,
    ModelReference,
    Quality,
    SignalPath,
)
from heimdall.wire.time import format_datetime_ns, parse_datetime_ns

FLAGS: Final[dict[str, str]] = {
    "few_receivers": "few receivers took part",
    "outside_area": "outside the model's area",
    "clipped": "over 1 % of the samples at full scale: reduce the gain",
    "inconsistent": "the receivers disagree",
    "poor_geometry": "poor geometry of the receivers",
    "unfamiliar": "unlike the training data",
}
CHECKED: Final[frozenset[Flag]] = frozenset({"inconsistent", "poor_geometry", "unfamiliar"})
"""The flags raised by quality checks, whose explanations are in `quality.notes`."""
_BAND_SOURCES: Final = {"found": "found in the recording", "stated": "as stated", "contract": "according to the model"}
_PROPAGATIONS: Final = {"ground": "ground wave", "sky": "sky wave", "line_of_sight": "line of sight"}
_KILOMETRE_M: Final = 1000.0
_MS_PER_S: Final = 1000.0
_DIGEST_SHOWN: Final = len("blake3:") + 12


def doubting_flags(fix: Fix) -> list[str]:
    """Return the flags that concern a fix's reliability. `stale` is omitted, as it only means that the data is old."""
    return [flag for flag in fix.flags if flag != "stale"]


def doubts(fix: Fix) -> list[str]:
    """Return a fix's flags, warnings and quality notes as readable messages. Unknown flags appear by name."""
    notes = fix.quality.notes if fix.quality else []
    reasons = [*notes, *(warning.detail for warning in fix.warnings)]
    plain = [FLAGS.get(flag, flag) for flag in doubting_flags(fix) if flag not in CHECKED or not notes]
    unexplained = [words for words in plain if not any(reason.startswith(words) for reason in reasons)]
    return list(dict.fromkeys([*unexplained, *reasons]))


def is_doubtful(fix: Fix) -> bool:
    """Return whether a quality check has flagged the position as unreliable."""
    return not CHECKED.isdisjoint(fix.flags)


def details(fix: Fix, start_s: float = 0.0) -> list[tuple[str, str]]:
    """Return (label, text) rows with a fix's secondary details, such as its band, path and receivers.

    Args:
        start_s: seconds of the recording that come before the part that was located.
    """
    rows = []
    if second := fix.second_position:
        largest = max(second.ellipses, key=lambda ellipse: ellipse.confidence)
        rows.append(("also fits", f"{format_place(fix, second.position)}, {format_ellipse(largest)}"))
    if fix.candidates:
        count = len(fix.candidates)
        covered = f"; the widened ellipse covers {count} candidate positions" if count > 1 else ""
        rows.append(("without the doubt", f"{format_ellipse(fix.candidates[0].ellipse)}{covered}"))
    if signal := fix.signal:
        low, high = signal.band_hz
        source = _BAND_SOURCES.get(signal.source, signal.source)
        rows.append(("band", f"{low:+,.0f} to {high:+,.0f} Hz from the centre, {source}"))
        rows.append(("span", f"{signal.duration_s:.4g} s from {round(start_s + signal.start_s, 4):.10g} s"))
    if fix.path:
        rows.append(("path", _path(fix.path)))
    if fix.confidence is not None and not _is_default_confidence(fix, fix.confidence):
        doubt = ", but this fix failed a quality check: do not rely on it" if is_doubtful(fix) else ""
        rows.append(("confidence", f"{fix.confidence:.0%} according to the model{doubt}"))
    if fix.receivers_used:
        rows.append(("receivers", ", ".join(receiver.id for receiver in fix.receivers_used)))
    if fix.receivers_ignored:
        rows.append(("ignored", ", ".join(f"{receiver.id} ({receiver.reason})" for receiver in fix.receivers_ignored)))
    return rows


def format_position(fix: Fix) -> str:
    """Format a fix's position as local x and y if the receivers use local coordinates, otherwise in degrees."""
    return format_local(fix.local_position) if fix.local_position else format_decimal(fix.position)


def format_place(fix: Fix, place: Coordinates) -> str:
    """Format a position in the same coordinate system as the given fix."""
    if fix.local_position is None:
        return format_decimal(place)
    x_m, y_m = local_xy_m(fix, (place.latitude, place.longitude))
    return format_local(LocalPosition(x_m=x_m, y_m=y_m))


def frame_of_fix(fix: Fix) -> LocalFrame | None:
    """Return the local coordinate frame of a fix, or None if it uses geographic coordinates."""
    if fix.local_position is None:
        return None
    x_m, y_m = LocalFrame().metres(fix.position.latitude, fix.position.longitude)
    return LocalFrame(fix.local_position.x_m - x_m, fix.local_position.y_m - y_m)


def local_xy_m(fix: Fix, at: tuple[float, float]) -> tuple[float, float]:
    """Convert (latitude, longitude) to x and y in a fix's local coordinate frame."""
    frame = frame_of_fix(fix)
    assert frame is not None
    return frame.metres(*at)


def format_decimal(position: Coordinates) -> str:
    """Format a position in decimal degrees with hemisphere letters, to a precision of 0.1 m."""
    north = "N" if position.latitude >= 0 else "S"
    east = "E" if position.longitude >= 0 else "W"
    return f"{abs(position.latitude):.6f}° {north} {abs(position.longitude):.6f}° {east}"


def format_dms(position: Coordinates) -> str:
    """Format a position in degrees, minutes and seconds, to a precision of 3 m."""
    return f"{_dms(position.latitude, 'N', 'S')} {_dms(position.longitude, 'E', 'W')}"


def format_local(position: LocalPosition) -> str:
    """Format local x, y and z coordinates, to a precision of 1 mm."""
    height = "" if position.z_m is None else f", z {position.z_m:z.3f} m"
    return f"x {position.x_m:z.3f} m, y {position.y_m:z.3f} m{height}"


def format_ellipse(ellipse: Ellipse | ErrorEllipse) -> str:
    """Format an ellipse's confidence level, semi-axes and azimuth compactly, for a table column."""
    axes = f"{format_length(ellipse.semi_major_m)} x {format_length(ellipse.semi_minor_m)}"
    return f"{ellipse.confidence * 100:g}% {axes} @{ellipse.azimuth_deg:.0f}°"


def format_level(ellipse: Ellipse | ErrorEllipse) -> str:
    """Format an ellipse's confidence level as a percentage."""
    return f"{ellipse.confidence * 100:g} %"


def format_shape(ellipse: Ellipse | ErrorEllipse) -> str:
    """Format an ellipse's semi-axes, orientation and area."""
    axes = f"±{format_length(ellipse.semi_major_m)} by ±{format_length(ellipse.semi_minor_m)}"
    return f"{axes}, long axis at {ellipse.azimuth_deg:.0f}°, {format_area(ellipse.area_m2)}"


def format_quality(quality: Quality) -> str:
    """Format a fix's quality metrics, such as dilution of precision and consistency, as one line."""
    figures = {
        "dilution": quality.dop,
        "gap": quality.gap_deg,
        "consistency": quality.consistency,
        "unfamiliarity": quality.unfamiliarity,
    }
    parts = [
        f"{name} {value:.3g}{'°' if name == 'gap' else ''}" for name, value in figures.items() if value is not None
    ]
    return ", ".join([*parts, f"{quality.receivers_heard} receivers detect it"])


def format_capture(job: JobFields) -> str | None:
    """Format a job's capture time and its age when located. Return None if the time is unknown."""
    if job.capture_time is None or job.age_ms is None:
        return job.capture_time
    return f"{job.capture_time}, {format_age(job.age_ms)} before it was located"


def format_model(model: ModelReference, *, with_digest: bool = False) -> str:
    """Format a model's name, version and alias. The version is omitted for a local model file."""
    version = "" if model.version == model.alias == "local" else f" version {model.version}"
    digest = f", {model.digest[:_DIGEST_SHOWN]}" if with_digest else ""
    return f"{model.name}{version} ({model.alias}{digest})"


def format_length(metres: float) -> str:
    """Format a length in centimetres, metres or kilometres, with two or three significant digits."""
    size = abs(metres)
    if round(size, 2) < 1:
        return f"{_digits(100 * metres, 2)} cm"
    return f"{_digits(metres, 2)} m" if round(size) < _KILOMETRE_M else f"{_digits(metres / _KILOMETRE_M, 3)} km"


def format_area(area_m2: float) -> str:
    """Format an area in square metres, or in square kilometres if it is at least 0.1 km²."""
    area_km2 = area_m2 / _KILOMETRE_M**2
    return f"{_digits(area_km2, 2)} km²" if 10 * area_km2 >= 1 else f"{_digits(area_m2, 2)} m²"


def format_frequency(hertz: float) -> str:
    """Format a radio frequency in kHz or MHz, to a precision of 1 Hz."""
    size, unit = (1e6, "MHz") if abs(hertz) >= 1e6 else (1e3, "kHz")  # noqa: PLR2004
    return f"{round(hertz) / size:.12g} {unit}"


def format_period(first: str, last: str) -> str:
    """Format a UTC time range to the second, without repeating a date or time that both ends share."""
    start, end = (format_datetime_ns(parse_datetime_ns(time))[:19].split("T") for time in (first, last))
    last_shown = end[1] if start[0] == end[0] else " ".join(end)
    until = "" if start == end else f" to {last_shown}"
    return f"{' '.join(start)}{until} UTC"


def format_age(age_ms: float) -> str:
    """Format a duration in a suitable unit, from milliseconds to years."""
    seconds = abs(age_ms) / _MS_PER_S
    sign = "-" if age_ms < 0 else ""
    for unit, length in (("years", 31_557_600), ("days", 86400), ("h", 3600), ("min", 60)):
        if seconds >= 2 * length:
            return f"{sign}{seconds / length:.1f} {unit}"
    return f"{sign}{seconds:.1f} s" if seconds >= 1 else f"{age_ms:.0f} ms"


def _digits(value: float, least: int) -> str:
    """Format a number in fixed-point notation, with at least `least` significant digits."""
    exponent = int(f"{value:.{least - 1}e}".partition("e")[2]) if value else least
    return f"{value:,.{max(0, least - 1 - exponent)}f}"


def _dms(degrees: float, positive: str, negative: str) -> str:
    # Tenths of a second as an integer, so that 59.96 becomes the next minute and never 60.0.
    tenths = round(abs(degrees) * 36000)
    minutes, tenths = divmod(tenths, 600)
    return f"{minutes // 60}°{minutes % 60:02d}\u2032{tenths / 10:04.1f}\u2033 {positive if degrees >= 0 else negative}"


def _is_default_confidence(fix: Fix, confidence: float) -> bool:
    """Return whether a fix's `confidence` is the default measure: the probability that its error is below 1 km.

    The default is not displayed, because it follows from the error ellipse. It would also make good long-wave fixes
    look poor, since their errors normally exceed 1 km.
    """
    return is_positive_definite(fix.covariance_m2) and math.isclose(
        confidence, default_confidence(*principal_axes(fix.covariance_m2)[:2]), abs_tol=1e-4
    )


def _path(path: SignalPath) -> str:
    words = _PROPAGATIONS.get(path.propagation, path.propagation)
    if path.height_m is None:
        return words
    sigma = "" if path.height_sigma_m is None else f" ± {format_length(path.height_sigma_m)}"
    what = "reflected" if path.propagation == "sky" else "transmitter"
    return f"{words}, {what} at a height of {format_length(path.height_m)}{sigma}"
