"""The outputs of `heimdall locate`."""

import math
from collections.abc import Sequence
from typing import Any, Final

import orjson
from rich.console import Console, RenderableType
from rich.text import Text

from heimdall.capture import Capture
from heimdall.commands.common.messages import stdout, uninterrupted, write_out
from heimdall.commands.common.outputs import OutputOptions, Outputs
from heimdall.commands.locate.jobs import Job, Outcome
from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.exports.geojson import track_members
from heimdall.job_errors import Expired, MalformedMetadata
from heimdall.output.entries import Entry, Failed, Found, entries_of
from heimdall.output.places import swap_hint
from heimdall.output.problems import describe_error, format_cause
from heimdall.output.terminal import describe_entry, entry_line
from heimdall.stamps.dates import date_of, stamp_ns
from heimdall.tracking.track import TrackPoint
from heimdall.tracking.tracks import Tracks
from heimdall.wire.events import SampleResult
from heimdall.wire.job import Arrivals
from heimdall.wire.problems import Problem
from heimdall.wire.time import NANOSECONDS, format_datetime_ns, parse_datetime_ns

__all__ = ["OutputOptions", "Report"]

_WIDEST_NAME: Final = 32
_NOT_ON_EARTH: Final = (
    "the receivers have local coordinates: for marks and for formats in degrees, their frame lies at 0° N 0° E"
)
_SAME_TIME_S: Final = 1e-5
"""Chosen to be shorter than any packet, so that no two transmissions which were both heard follow so closely."""
_FEWEST_UNTIMELY, _UNTIMELY_SHARE = 3, 1 / 3
"""Chosen so that a live stream's few late fixes pass. Of stamps that tell no time, at least half go backwards."""
_UNTIMELY: Final = (
    "warning: the tracks may be wrong, because the stamps do not advance: --tracks needs the transmissions in order of "
    "time, and stamps of a running clock, not differences; for a clock that wraps, give --counter-period"
)


class _Timeline:
    """Notices fixes whose times cannot carry a track."""

    def __init__(self) -> None:
        self._last_s = -math.inf
        self._fixes = self._untimely = 0

    def add(self, time_s: float, track: TrackPoint) -> None:
        """Count a fix, given its track after it."""
        self._fixes += 1
        self._untimely += track.time_s > time_s or abs(time_s - self._last_s) < _SAME_TIME_S
        self._last_s = time_s

    @property
    def is_doubtful(self) -> bool:
        """Whether many came late, or at the same time as the one before."""
        return self._untimely >= max(_FEWEST_UNTIMELY, _UNTIMELY_SHARE * self._fixes)


class Report:
    """Writes outcomes as they become ready.

    Args:
        options: what to write.
        messages: where errors and notes go.
        of_table: whether the jobs are transmissions of a table.
        count: number of jobs; None for a stream.
    """

    def __init__(self, options: OutputOptions, messages: Console, *, of_table: bool, count: int | None) -> None:
        self._options, self._messages, self._of_table, self._count = options, messages, of_table, count
        self._form, self._outputs, self._text = options.form, Outputs(options, messages), stdout()
        self._tracks = Tracks(shared_error=options.shared_error) if options.tracks else None
        # Parsing a result costs a good part of what locating time stamps does, and plain JSON can do without.
        self._parses = self._form != "json" or options.tracks or options.map_file is not None
        self._has_sources = self._has_fix = False
        self._timeline = _Timeline() if of_table else None
        """Until its warning has been given."""
        self._explained: set[str] = set()
        self._name_width = 0

    @uninterrupted()
    def add(self, outcomes: Sequence[Outcome]) -> None:
        """Write the next outcomes."""
        self._has_sources |= any(one.job.source is not None for one in outcomes)
        entries_of_each = [self._entries(one) if self._parses else [] for one in outcomes]
        entries = [entry for of_one in entries_of_each for entry in of_one]
        for one in outcomes:
            if one.error is not None:
                self._print_error(one.job.name, one.error)
        if self._form == "json":
            write_out(b"".join(map(self._json_line, outcomes, entries_of_each)))
        elif self._form == "text":
            answered = (of_one for one, of_one in zip(outcomes, entries_of_each, strict=True) if one.error is None)
            self._print_text([entry for of_one in answered for entry in of_one])
        self._outputs.add(entries)
        self._hint(entries)

    def finish(self) -> None:
        """Complete the outputs, also after an interruption.

        Raises:
            CaptureError: the page cannot be written.
        """
        self._outputs.finish()

    def _entries(self, outcome: Outcome) -> list[Entry]:
        job, result = outcome.job, outcome.result
        if isinstance(result, HeimdallError):
            return [Failed(job.name, _problem(result), job.source)] if job.name else []
        entries = entries_of(job.name, result, job.source)
        for one in entries:
            if isinstance(one, Found):
                _place_in_time(one, job)
                self._follow(one)
        return entries

    def _follow(self, found: Found) -> None:
        """Without any source, all fixes are of one transmitter; with sources, a fix that names none has no track."""
        if self._tracks is None or (self._has_sources and found.source is None):
            return
        seen_at = found.fix.capture_time or format_datetime_ns(round((found.time_s or 0.0) * NANOSECONDS))
        found.track = self._tracks.update(
            found.fix.model_copy(update={"session_id": found.track_name, "capture_time": seen_at})
        )
        if self._timeline and found.track:
            self._timeline.add(parse_datetime_ns(seen_at) / NANOSECONDS, found.track)
            if self._timeline.is_doubtful:
                self._messages.print(_UNTIMELY, style="yellow", soft_wrap=True)
                self._timeline = None

    def _json_line(self, outcome: Outcome, entries: Sequence[Entry]) -> bytes:
        """A table gets a line for each transmission, with its name, even if no worker has answered."""
        job = outcome.job
        more: dict[str, Any] = {"transmission": job.name} if self._of_table else {}
        if job.source is not None:
            more["source"] = job.source
        if outcome.error is None:
            if tracked := [one for one in entries if isinstance(one, Found) and one.track]:
                more["track"] = track_members(tracked[-1])
            return outcome.json(more) + b"\n"
        if isinstance(outcome.error, LocalizationError) or (self._of_table and job.name):
            return orjson.dumps(_problem(outcome.error).model_dump(mode="json") | more) + b"\n"
        return b""

    def _print_text(self, entries: Sequence[Entry]) -> None:
        marks, verbose = self._outputs.marks, self._options.verbose
        if verbose or self._count == len(entries) == 1:
            for one in entries:
                self._print(describe_entry(one, marks, verbose=verbose))
        elif entries:
            widths = (min(len(one.label), _WIDEST_NAME) for one in entries if isinstance(one, Found))
            self._name_width = max([self._name_width, *widths])
            lines = [entry_line(one, marks, self._name_width) for one in entries]
            if self._text.is_terminal:
                self._print(Text("\n").join(lines))
            else:
                write_out("".join(f"{line.plain}\n" for line in lines).encode())

    def _print(self, text: RenderableType) -> None:
        """By `write_out`, because a console of its own would write into the progress bar."""
        with self._text.capture() as captured:
            self._text.print(text, soft_wrap=True)
        write_out(captured.get().encode())

    def _print_error(self, name: str, error: HeimdallError) -> None:
        """The first error of each cause is explained in full, and the others get a line."""
        if isinstance(error, LocalizationError):
            if (cause := format_cause(error.problem)) in self._explained and not self._options.verbose:
                self._messages.print(entry_line(Failed(name, error.problem)), soft_wrap=True)
                return
            self._explained.add(cause)
        self._messages.print(describe_error(name, error), soft_wrap=True)

    def _hint(self, entries: Sequence[Entry]) -> None:
        first = None if self._has_fix else next((one for one in entries if isinstance(one, Found)), None)
        if first is None:
            return
        self._has_fix = True
        on_earth = self._form not in ("text", "json", "csv") or self._outputs.marks
        if hint := _NOT_ON_EARTH if first.fix.local_position and on_earth else swap_hint(first.fix):
            self._messages.print(hint, style="yellow", soft_wrap=True)


def _problem(error: HeimdallError) -> Problem:
    """An error as a worker would report it."""
    if isinstance(error, LocalizationError):
        return error.problem
    kind = MalformedMetadata if isinstance(error, CaptureError) else Expired
    return Problem.model_validate(kind(str(error)).problem(None))


def _place_in_time(found: Found, job: Job) -> None:
    """Give a fix the time of its stamps, or of its part of the recording."""
    fix, content = found.fix, job.content
    date = fix.capture_time
    if isinstance(content, Arrivals):
        date = date or date_of(content)
        found.time_s = None if date else stamp_ns(content) / NANOSECONDS
    elif isinstance(content, Capture):
        found.start_s = job.start_s
        if isinstance(fix, SampleResult) and content.windows:
            offset_s = content.windows[fix.sample].sample_start / content.sample_rate
            found.start_s += offset_s
            date = date and format_datetime_ns(parse_datetime_ns(date) + round(offset_s * NANOSECONDS))
        else:
            found.capture = content
        found.time_s = None if date else found.start_s
    if date != fix.capture_time:
        found.fix = fix.model_copy(update={"capture_time": date})
