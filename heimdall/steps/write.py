"""Write outcomes as they become ready: as JSON or an export, and on a page."""

import logging
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from threading import Lock, Timer
from typing import Any, Final

import orjson

from heimdall.errors import CaptureError, HeimdallError, LocalizationError
from heimdall.exports.cot import CotEvents
from heimdall.exports.export import Export, ExportOptions
from heimdall.exports.geojson import GeojsonCollection, GeojsonSequence, track_members
from heimdall.exports.kml import Kml
from heimdall.exports.table import CsvTable
from heimdall.job_errors import Expired, MalformedMetadata
from heimdall.output.entries import Entry, Failed, Found, Mark, entries_of
from heimdall.output.page.document import Page
from heimdall.output.places import swap_hint
from heimdall.output.wording import frame_of_fix
from heimdall.quantities import parse_mark
from heimdall.steps.complete import Outcome
from heimdall.steps.track import Tracking, place_in_time
from heimdall.wire.problems import Problem

logger = logging.getLogger(__name__)

EXPORTS: Final[dict[str, type[Export]]] = {
    "geojson": GeojsonCollection,
    "geojson_seq": GeojsonSequence,
    "csv": CsvTable,
    "kml": Kml,
    "cot": CotEvents,
}
"""By the name of the option that chooses each."""
_NOT_ON_EARTH: Final = "the receivers have local coordinates: for formats in degrees, their frame lies at 0° N 0° E"
_PAGE_PAUSE_S: Final = 1.0
_PAGE_PAUSES: Final = 4.0
"""A live page rests for so many times as long as it took to draw, which leaves most of a core for locating."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Writing:
    """What to write.

    Attributes:
        form: `json`, the name of an export, or anything else for none of these.
        export: its `marks` are filled in from those here.
        marks: known sites as `NAME=LAT,LON`, or in the metres of the first fix's frame.
        shared_error: of tracks; None = no tracks.
        page: the file of the map.
        is_live: whether the input has no known end, so that the page is replaced as results come.
        is_monitor: whether the page shows each source as it was last heard.
        is_table: whether each line of JSON names its transmission.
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
    """The one writer of `locate`, `follow` and `result`. `write` takes each piece of the output, in UTF-8."""

    def __init__(self, writing: Writing, write: Callable[[bytes], object]) -> None:
        self._writing, self._write = writing, write
        self._marks: list[Mark] = []
        export = EXPORTS.get(writing.form)
        self._export = export(write, replace(writing.export, marks=self._marks)) if export else None
        self._tracking = None if writing.shared_error is None else Tracking(writing.shared_error)
        page = Page(self._marks, is_monitor=writing.is_monitor)
        self._page = writing.page and _PageFile(writing.page, page, is_live=writing.is_live)
        # Parsing a result costs a good part of what locating time stamps does, and plain JSON can do without.
        self._parses = writing.form != "json" or self._tracking or writing.page or writing.marks
        self._has_fix = False

    def add(self, outcomes: Sequence[Outcome]) -> list[list[Entry]]:
        """Write the next outcomes, and return the entries of each, unless plain JSON is written.

        Raises:
            CaptureError: a mark does not suit the receivers' frame.
        """
        if self._tracking:
            self._tracking.expect([one.transmission for one in outcomes])
        entries_of_each = [self._entries(one) if self._parses else [] for one in outcomes]
        entries = [entry for of_one in entries_of_each for entry in of_one]
        if self._page:
            self._page.add(entries)
        if self._writing.form == "json":
            self._write(b"".join(map(self._json_line, outcomes, entries_of_each)))
        elif self._export:
            self._export.add(entries)
        return entries_of_each

    def finish(self) -> None:
        """Complete the export, and write the page; also after an interruption.

        Raises:
            CaptureError: the page cannot be written.
        """
        try:
            if self._export:
                self._export.end()
        finally:
            if self._page:
                self._page.finish()

    def _entries(self, outcome: Outcome) -> list[Entry]:
        one = outcome.transmission
        if outcome.error:
            return [Failed(one.name, _problem(outcome.error), one.source)]
        entries = entries_of(one.name, outcome.result, one.source)
        for found in entries:
            if isinstance(found, Found):
                if not self._has_fix:
                    self._begin(found)
                found.marks = self._marks
                place_in_time(found, one)
                if self._tracking:
                    self._tracking.follow(found, one.job, anew=one.begins_track)
        return entries

    def _begin(self, first: Found) -> None:
        """The first fix tells whether places are in degrees or in local metres."""
        self._has_fix, frame = True, frame_of_fix(first.fix)
        self._marks += [Mark(*parse_mark(text, frame)) for text in self._writing.marks]
        if hint := _NOT_ON_EARTH if frame and self._writing.form in EXPORTS.keys() - {"csv"} else swap_hint(first.fix):
            logger.warning("%s", hint)

    def _json_line(self, outcome: Outcome, entries: Sequence[Entry]) -> bytes:
        """A table gets a line for each transmission, with its name, even if no worker has answered."""
        one = outcome.transmission
        more: dict[str, Any] = {"transmission": one.name} if self._writing.is_table else {}
        if outcome.error is None:
            fixes = [entry for entry in entries if isinstance(entry, Found)]
            if fixes and fixes[-1].track:
                more["track"] = track_members(fixes[-1])
            if fixes and self._marks:
                more["marks"] = fixes[-1].mark_members()
            return outcome.json(more) + b"\n"
        if isinstance(outcome.error, LocalizationError) or more:
            more |= {"source": one.source} if more and one.source is not None else {}
            return orjson.dumps(_problem(outcome.error).model_dump(mode="json") | more) + b"\n"
        return b""


class _PageFile:
    """A page and its file. A live one is drawn by a timer, because the caller may be waiting for input."""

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
    """An error as a worker would report it."""
    if isinstance(error, LocalizationError):
        return error.problem
    kind = MalformedMetadata if isinstance(error, CaptureError) else Expired
    return Problem.model_validate(kind(str(error)).problem(None))
