"""Write outcomes as they become ready: as JSON or another export format, and to the HTML report."""

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Lock, Timer
from typing import Any, Final

import orjson

from heimdall.client.steps.complete import CompletedTransmission
from heimdall.client.steps.track import Tracking, place_in_time
from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.errors.jobs import Expired, MalformedMetadata
from heimdall.errors.message import for_command
from heimdall.inputs.text.quantities import parse_mark
from heimdall.output.entries import Entry, Failed, Found, Mark, entries_of
from heimdall.output.exports.cot import CotEvents
from heimdall.output.exports.export import Export, ExportOptions
from heimdall.output.exports.geojson import GeojsonCollection, GeojsonSequence, track_members
from heimdall.output.exports.kml import Kml
from heimdall.output.exports.table import CsvTable
from heimdall.output.page.document import Page
from heimdall.output.swapped import swap_hint
from heimdall.output.wording import frame_of_fix
from heimdall.wire.problems import Problem

logger = logging.getLogger(__name__)

EXPORTS: Final[dict[str, type[Export]]] = {
    "geojson": GeojsonCollection,
    "geojson_seq": GeojsonSequence,
    "csv": CsvTable,
    "kml": Kml,
    "cot": CotEvents,
}
"""The export formats, keyed by the name of the command-line option that selects each."""
_NOT_ON_EARTH: Final = (
    "the receivers have local coordinates, but this format needs degrees, so they are placed near 0° N 0° E"
)
_PAGE_PAUSE_S: Final = 1.0
_PAGE_PAUSES: Final = 4.0
"""Pause between updates of a live HTML report, as a multiple of the time that the last update took.

The pause leaves CPU time for locating.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Writing:
    """The output options of a command.

    Attributes:
        form: `json` or the name of an export format. With any other value, the writer prints nothing.
        export: the options of the export format. Its `marks` are filled in from `marks` below.
        marks: known sites as `NAME=LAT,LON`, or as `NAME=X,Y` if the fixes have local coordinates.
        shared_error: the `shared_error` parameter of `Track`, or None to disable tracking.
        page: the path of the HTML report, if one is wanted.
        is_live: whether the input has no known end, so that the report is rewritten as results arrive.
        is_monitor: whether the report shows only the latest detection of each source.
        is_table: whether each JSON line includes the name of its transmission.
    """

    form: str
    export: ExportOptions
    marks: Sequence[str] = ()
    shared_error: float | None = None
    page: Path | None = None
    is_live: bool = False
    is_monitor: bool = False
    is_table: bool = False


class Writer:
    """Writes the output of the `locate`, `follow` and `result` commands by passing UTF-8 chunks to `write`."""

    def __init__(self, writing: Writing, write: Callable[[bytes], object]) -> None:
        self._writing, self._write = writing, write
        self._marks: list[Mark] = []
        export = EXPORTS.get(writing.form)
        self._export = export(write, replace(writing.export, marks=self._marks)) if export else None
        self._tracking = None if writing.shared_error is None else Tracking(writing.shared_error)
        page = Page(self._marks, is_monitor=writing.is_monitor)
        self._page = _PageFile(writing.page, page, is_live=writing.is_live) if writing.page else None
        # Plain JSON output skips parsing the results, which is slow compared with locating times of arrival.
        self._parses = writing.form != "json" or bool(self._tracking or writing.page or writing.marks)
        self._needs_geojson = writing.form in ("geojson", "geojson_seq")
        self._has_fix = False

    def add(self, outcomes: Sequence[CompletedTransmission]) -> list[list[Entry]]:
        """Write outcomes, and return the report entries of each. For plain JSON output, these lists are empty.

        Raises:
            CaptureError: a mark does not suit the receivers' frame.
        """
        if self._tracking:
            self._tracking.expect([outcome.transmission for outcome in outcomes])
        entries_of_each = [self._entries(outcome) if self._parses else [] for outcome in outcomes]
        entries = [entry for outcome_entries in entries_of_each for entry in outcome_entries]
        if self._page:
            self._page.add(entries)
        if self._writing.form == "json":
            self._write(b"".join(map(self._json_line, outcomes, entries_of_each, strict=True)))
        elif self._export:
            self._export.add(entries)
        return entries_of_each

    def finish(self) -> None:
        """Finish the export and write the HTML report. Call this even after an interruption.

        Raises:
            CaptureError: the page cannot be written.
        """
        try:
            if self._export:
                self._export.end()
        finally:
            if self._page:
                self._page.finish()

    def _entries(self, outcome: CompletedTransmission) -> list[Entry]:
        transmission = outcome.transmission
        if outcome.error:
            return [Failed(transmission.name, _problem(outcome.error), transmission.source)]
        result = outcome.result if self._needs_geojson else outcome.result_without_geojson
        entries = entries_of(transmission.name, result, transmission.source)
        for entry in entries:
            if isinstance(entry, Found):
                if not self._has_fix:
                    self._begin(entry)
                entry.marks = self._marks
                place_in_time(entry, transmission)
                if self._tracking:
                    self._tracking.follow(entry, transmission.job, anew=transmission.begins_track)
        return entries

    def _begin(self, first: Found) -> None:
        """Parse the user's map markers, and warn about suspicious coordinates.

        This runs at the first fix, because the coordinate system is unknown until then.
        """
        self._has_fix = True
        frame = frame_of_fix(first.fix)
        self._marks += [Mark(*parse_mark(text, frame)) for text in self._writing.marks]
        needs_degrees = self._writing.form in EXPORTS and self._writing.form != "csv"
        hint = _NOT_ON_EARTH if frame and needs_degrees else swap_hint(first.fix)
        if hint:
            logger.warning("%s", hint)

    def _json_line(self, outcome: CompletedTransmission, entries: Sequence[Entry]) -> bytes:
        """Return a result or error as one line of JSON.

        A client-side error, such as a timeout, produces a line only if the input is a table of arrival times. Every
        transmission in such a table must have an output line.
        """
        transmission = outcome.transmission
        more: dict[str, Any] = {"transmission": transmission.name} if self._writing.is_table else {}
        if outcome.error is None:
            fixes = [entry for entry in entries if isinstance(entry, Found)]
            if fixes and fixes[-1].track:
                more["track"] = track_members(fixes[-1])
            if fixes and self._marks:
                more["marks"] = fixes[-1].mark_members()
            return outcome.json(more) + b"\n"
        if isinstance(outcome.error, LocalizationError) or self._writing.is_table:
            if self._writing.is_table and transmission.source is not None:
                more["source"] = transmission.source
            return orjson.dumps(_problem(outcome.error).model_dump(mode="json") | more) + b"\n"
        return b""


class _PageFile:
    """Writes the HTML report. A live report is refreshed by a timer, since the caller may be waiting for input."""

    def __init__(self, path: Path, page: Page, *, is_live: bool) -> None:
        self._path, self._page, self._is_live = path, page, is_live
        self._drawing = Lock()
        self._timer: Timer | None = None
        self._due_s = 0.0

    def add(self, entries: Sequence[Entry]) -> None:
        with self._drawing:
            self._page.add(entries)
            if self._is_live and entries and self._timer is None:
                self._timer = Timer(max(0.0, self._due_s - time.monotonic()), self._refresh)
                self._timer.daemon = True
                self._timer.start()

    def finish(self) -> None:
        with self._drawing:
            self._is_live = False
            if not self._page:
                logger.warning("%s was not written: there is nothing to show", self._path)
                return
            self._save()
        logger.info("map: %s", self._path)

    def _refresh(self) -> None:
        with self._drawing:
            began, self._timer = time.monotonic(), None
            try:
                if self._is_live:
                    self._save()
            except CaptureError as error:
                logger.warning("%s", error)
            self._due_s = time.monotonic() + max(_PAGE_PAUSE_S, _PAGE_PAUSES * (time.monotonic() - began))

    def _save(self) -> None:
        try:
            self._page.write(self._path, is_live=self._is_live)
        except OSError as error:
            raise CaptureError(f"--map {self._path}: {error.strerror}") from None


def _problem(error: HeimdallError) -> Problem:
    """Convert an error to a problem document, as a worker would report it."""
    if isinstance(error, LocalizationError):
        return error.problem
    kind = MalformedMetadata if isinstance(error, CaptureError) else Expired
    return Problem.model_validate(kind(for_command(error)).problem(None))
