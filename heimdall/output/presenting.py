"""Implements the display and export methods of result objects, which import this module lazily."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from heimdall.inputs.calibration.lapses import valid_channels
from heimdall.inputs.job.capture import Capture
from heimdall.output import rows
from heimdall.output.entries import Entry, Failed, Found, Mark, entries_of
from heimdall.output.event_data import largest_ellipse
from heimdall.output.page.document import Page
from heimdall.output.places import Position, whereabouts
from heimdall.output.wording import doubts, format_length, format_level, format_position, format_shape, frame_of_fix
from heimdall.wire.events import SampleResult
from heimdall.wire.result import BatchResult, JobResult
from heimdall.wire.text import printable

__all__ = ["doubts", "flat_rows", "geo_interface", "html", "page_of", "summary", "write_map"]

Result = JobResult | SampleResult

_SAMPLES_SHOWN: Final = 5


def summary(result: Result) -> str:
    """Return a short text summary of a result, with its position, uncertainty and warnings."""
    kind = type(result).__name__
    if isinstance(result, BatchResult):
        entries = entries_of("", result)
        located = sum(isinstance(entry, Found) for entry in entries)
        lines = [f"{kind}: {located} of {len(entries)} located", *map(_sample, entries[:_SAMPLES_SHOWN])]
        if len(entries) > _SAMPLES_SHOWN:
            lines.append("…")
    else:
        ellipse = largest_ellipse(result)
        lines = [
            ", ".join(filter(None, [f"{kind}: {format_position(result)}", whereabouts(result)])),
            result.caption(),
            f"{format_level(ellipse)} ellipse {format_shape(ellipse)}; {len(result.receivers_used)} receivers",
            *(f"! {doubt}" for doubt in doubts(result)),
        ]
    return "<" + "\n  ".join(printable(line) for line in lines if line) + ">"


def flat_rows(result: Result, name: str | None) -> list[rows.Row]:
    """Return one flat table row for each fix or error in a result."""
    return [rows.row(entry) for entry in _entries(result, name)]


def geo_interface(result: Result) -> dict[str, Any]:
    """Return a result as a GeoJSON Feature, or as a FeatureCollection for a batch job."""
    features = [rows.feature(entry) for entry in _entries(result)]
    return {"type": "FeatureCollection", "features": features} if isinstance(result, BatchResult) else features[0]


def html(result: Result) -> str:
    """Return a result's HTML report as a fragment that can be embedded, for example in a notebook."""
    return page_of([("", result)], {}, None).fragment()


def write_map(
    result: Result, path: str | os.PathLike[str], marks: Mapping[str, Position], capture: Capture | None
) -> None:
    """Write a result's HTML report to a file."""
    page_of([("", result)], marks, capture).write(Path(path))


def page_of(results: Sequence[tuple[str, Result]], marks: Mapping[str, Position], capture: Capture | None) -> Page:
    """Build the HTML report for one capture's results, given as (transmitter name, result). Names may be empty."""
    entries = [
        entry
        for name, result in results
        for entry in entries_of(name or ("Sample" if isinstance(result, BatchResult) else "Fix"), result, name or None)
    ]
    fixes = [entry for entry in entries if isinstance(entry, Found)]
    frame = frame_of_fix(fixes[0].fix) if fixes else None
    corrected = capture and valid_channels(capture)[0].corrected()
    for found in fixes:
        found.capture = None if isinstance(found.fix, SampleResult) else corrected
    page = Page([Mark(name, frame.degrees(*at) if frame else at) for name, at in marks.items()])
    page.add(entries)
    return page


def _entries(result: Result, name: str | None = None) -> list[Entry]:
    return entries_of(name or result.job_id, result, getattr(result, "source", None) or result.session_id)


def _sample(entry: Entry) -> str:
    if isinstance(entry, Failed):
        return f"{entry.name} {entry.problem.title}"
    warned = "".join(f" ! {doubt}" for doubt in doubts(entry.fix))
    within = format_length(largest_ellipse(entry.fix).semi_major_m)
    return f"{entry.name} {format_position(entry.fix)} ±{within}{warned}"
