"""How a result presents itself in Python. Its methods import this module when they are called."""

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from heimdall.calibration.lapses import calibrated_channels
from heimdall.capture import Capture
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
    """A few lines: the answer and its doubts."""
    kind = type(result).__name__
    if isinstance(result, BatchResult):
        entries = entries_of("", result)
        located = sum(isinstance(one, Found) for one in entries)
        lines = [f"{kind}: {located} of {len(entries)} located", *map(_sample, entries[:_SAMPLES_SHOWN])]
        lines += ["…"] * (len(entries) > _SAMPLES_SHOWN)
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
    """The row of each sample."""
    return [rows.row(one) for one in _entries(result, name)]


def geo_interface(result: Result) -> dict[str, Any]:
    """A feature, or for a batch job a collection of them."""
    features = [rows.feature(one) for one in _entries(result)]
    return {"type": "FeatureCollection", "features": features} if isinstance(result, BatchResult) else features[0]


def html(result: Result) -> str:
    """The page as an element of another one, such as a notebook."""
    return page_of([("", result)], {}, None).fragment()


def write_map(
    result: Result, path: str | os.PathLike[str], marks: Mapping[str, Position], capture: Capture | None
) -> None:
    """Write the page."""
    page_of([("", result)], marks, capture).write(Path(path))


def page_of(results: Sequence[tuple[str, Result]], marks: Mapping[str, Position], capture: Capture | None) -> Page:
    """The page of the results of one capture, each with the name of its transmitter or none."""
    entries = [
        entry
        for name, one in results
        for entry in entries_of(name or ("Sample" if isinstance(one, BatchResult) else "Fix"), one, name or None)
    ]
    fixes = [one for one in entries if isinstance(one, Found)]
    frame = frame_of_fix(fixes[0].fix) if fixes else None
    corrected = capture and calibrated_channels(capture)[0].corrected()
    for one in fixes:
        one.capture = None if isinstance(one.fix, SampleResult) else corrected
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
