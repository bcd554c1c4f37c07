"""Format fixes for the terminal, either in full or as one line each."""

from collections.abc import Iterator, Sequence
from typing import Final

from rich.cells import cell_len, set_cell_size
from rich.console import Group, RenderableType
from rich.text import Text

from heimdall.errors import LocalizationError
from heimdall.output.entries import Entry, Failed, Found
from heimdall.output.event_data import ellipse_rows, format_track, largest_ellipse
from heimdall.output.places import surface, whereabouts
from heimdall.output.problems import describe_error, format_problem
from heimdall.output.wording import (
    details,
    doubts,
    format_capture,
    format_dms,
    format_length,
    format_level,
    format_model,
    format_position,
    format_quality,
)
from heimdall.wire.result import LocalizationResult, ReceiverLevel
from heimdall.wire.text import printable

_LABEL_WIDTH: Final = 14


def describe_entry(found: Entry, *, verbose: bool = False) -> RenderableType:
    """Format a fix with its position, warnings and details, or an error with its remedy."""
    if isinstance(found, Failed):
        return describe_error(found.name, LocalizationError(found.problem))
    fix, place = found.fix, whereabouts(found.fix)
    at_sea = "at sea, " if place and surface(found.at) == "sea" else ""
    return Group(
        _answer(found),
        *([Text(f"{at_sea}{place}")] if place else []),
        *(Text(f"  ! {printable(doubt)}", style="yellow") for doubt in doubts(fix)),
        *(
            Text.assemble((f"  {label:<{_LABEL_WIDTH - 1}} ", "dim"), printable(value))
            for label, value in _facts(found, verbose=verbose)
            if value
        ),
        Text(),
    )


def entry_line(found: Entry, name_width: int = 0) -> Text:
    """Format a fix or an error as one line."""
    if isinstance(found, Failed):
        return Text(printable(f"{found.name}: {format_problem(found.problem)}"), style="red")
    fix = found.fix
    facts = [whereabouts(fix), fix.caption(), *(mark.compared_with(fix) for mark in found.marks)]
    if fix.path and fix.path.height_m is not None and fix.path.propagation != "sky" and not fix.local_position:
        facts.insert(1, f"height {format_length(fix.path.height_m)}")
    if fix.receivers_ignored:
        facts.append(f"without {', '.join(receiver.id for receiver in fix.receivers_ignored)}")
    if pooled := getattr(fix, "pooled", None):
        facts.append(f"pooled {pooled}")
    if found.track:
        facts.append(f"track {format_track(fix, found.track)}")
    line = Text.assemble((printable(found.label).ljust(name_width), "bold"), "  ", _answer(found))
    line.append(printable("".join(f"  {fact}" for fact in facts if fact)))
    line.append(printable("".join(f"  ! {doubt}" for doubt in doubts(fix))), "yellow")
    return line


def _answer(found: Found) -> Text:
    ellipse = largest_ellipse(found.fix)
    within = f" ±{format_length(ellipse.semi_major_m)} ({format_level(ellipse)})"
    return Text.assemble((format_position(found.fix), "bold green"), within)


def _level_rows(levels: Sequence[ReceiverLevel]) -> Iterator[tuple[str, str]]:
    """Yield one row for each receiver, with the figures below each other."""
    names = [printable(level.id) for level in levels]
    width = max(map(cell_len, names), default=0)
    for index, (name, level) in enumerate(zip(names, levels, strict=True)):
        at_antenna = "" if level.level_dbm is None else f"  {level.level_dbm:z6.1f} dBm"
        figures = f"{level.level_dbfs:z6.1f} dBFS{at_antenna}  SNR {level.snr_db:z5.1f} dB"
        yield "" if index else "levels", f"{set_cell_size(name, width)}  {figures}"


def _facts(found: Found, *, verbose: bool) -> Iterator[tuple[str, str | None]]:
    fix = found.fix
    yield "transmitter", fix.caption()
    yield from (("mark", mark.compared_with(fix)) for mark in found.marks)
    yield "in degrees", None if fix.local_position else format_dms(fix.position)
    yield from ellipse_rows(fix)
    yield "track", format_track(fix, found.track) if found.track else None
    yield from details(fix, found.start_s)
    if verbose:
        yield from _level_rows(fix.receiver_levels)
    if pooled := getattr(fix, "pooled", None):
        yield "pooled", f"{pooled} transmission(s)"
    yield "input", found.name
    yield "source", None if found.source == fix.session_id else found.source
    yield "captured", format_capture(fix) if verbose else fix.capture_time
    yield "session", fix.session_id
    if verbose or fix.model.alias != "local":  # A user who locates locally already knows the model.
        yield "model", format_model(fix.model, with_digest=verbose)
    if verbose:
        yield "quality", format_quality(fix.quality) if fix.quality else None
        yield "job", fix.job_id
    if verbose and isinstance(fix, LocalizationResult):
        hidden = {"total"} if fix.timings_ms.fetch else {"total", "fetch"}
        stages = ", ".join(f"{stage} {ms:.1f}" for stage, ms in fix.timings_ms if stage not in hidden)
        yield "took", f"{fix.timings_ms.total:.1f} ms"
        yield "of these", stages
