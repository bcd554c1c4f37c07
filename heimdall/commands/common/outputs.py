"""The outputs that `locate` and `follow` share: exports, tracks and the page."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from rich.console import Console

from heimdall.commands.common import parameters as p
from heimdall.commands.common.messages import begins_a_file, write_out
from heimdall.errors import CaptureError
from heimdall.exports.cot import CotEvents
from heimdall.exports.export import DEFAULT_STALE_S, Export, ExportOptions
from heimdall.exports.geojson import GeojsonCollection, GeojsonSequence
from heimdall.exports.kml import Kml
from heimdall.exports.table import CsvTable
from heimdall.output.entries import Entry, Mark
from heimdall.output.page.document import Page
from heimdall.quantities import parse_place

_EXPORTS: Final[dict[str, type[Export]]] = {
    "geojson": GeojsonCollection,
    "geojson_seq": GeojsonSequence,
    "csv": CsvTable,
    "kml": Kml,
    "cot": CotEvents,
}
"""By the name of the option that chooses each."""


def _option(name: str, words: str, **more: Any) -> Any:
    return typer.Option(name, help=words, rich_help_panel="Output", **more)


@dataclass(frozen=True, slots=True)
class OutputOptions:
    """The options that choose the outputs."""

    map_file: Annotated[
        Path | None, _option("--map", "Write a map: one HTML page that opens offline.", metavar="FILE")
    ] = None
    mark: Annotated[
        list[str] | None,
        _option("--mark", "A known site to show, with its distance from the fix; repeatable.", metavar="NAME=LAT,LON"),
    ] = None
    csv: Annotated[bool, _option("--csv", "Print a table for a spreadsheet, pandas or QGIS.")] = False
    kml: Annotated[bool, _option("--kml", "Print KML for Google Earth.")] = False
    geojson: p.AsGeojson = False
    geojson_seq: Annotated[bool, _option("--geojson-seq", "Print a GeoJSON text sequence (RFC 8142).")] = False
    json: p.AsJson = False
    cot: Annotated[bool, _option("--cot", "Print Cursor on Target XML.")] = False
    stale: Annotated[float, _option("--stale", "Lifetime of Cursor on Target events.", min=1, metavar="SECONDS")] = (
        DEFAULT_STALE_S
    )
    tracks: Annotated[
        bool, _option("--tracks", "Add the track of each source: a steady position, speed and course.")
    ] = False
    shared_error: Annotated[
        float,
        _option(
            "--shared-error",
            "For --tracks: the share of a fix's variance that averaging cannot remove.",
            min=0,
            max=1,
            metavar="SHARE",
        ),
    ] = 0.5
    verbose: p.Verbose = False

    @property
    def form(self) -> str:
        """What standard output gets: `text`, `json`, or the name of an export.

        Raises:
            CaptureError: several were chosen.
        """
        chosen = [name for name in (*_EXPORTS, "json") if getattr(self, name)]
        if len(chosen) > 1:
            raise CaptureError(f"--{' and --'.join(chosen).replace('_', '-')}: choose one")
        return chosen[0] if chosen else "text"

    @property
    def needs_geojson(self) -> bool:
        """Whether the results' own GeoJSON is written; otherwise compact answers suffice."""
        return self.json or self.geojson or self.geojson_seq

    def marks(self) -> list[Mark]:
        """Parse `--mark`.

        Raises:
            CaptureError: one is not valid.
        """
        marks = []
        for given in self.mark or ():
            name, _, place = given.rpartition("=")
            if not name.strip():
                raise CaptureError(f"--mark {given!r}: it must be NAME=LAT,LON, such as DCF77=50.0155,9.0108")
            point = parse_place(place, "--mark")
            marks.append(Mark(name.strip(), (point.latitude, point.longitude)))
        return marks

    def check(self, files: Sequence[str] = ()) -> None:
        """Raise CaptureError if they contradict each other, or the page could not be written.

        Args:
            files: the command's arguments, among which a file that was meant for the output would be.
        """
        form = self.form
        if meant := [name for name in files if name.lower().endswith(f".{form}") and not Path(name).exists()]:
            raise CaptureError(f"--{form} takes no file, but prints its output: write --{form} > {meant[0]}")
        self.marks()
        if self.map_file is None:
            return
        if self.map_file.suffix.lower() not in {".html", ".htm"}:  # It may be the first recording.
            raise CaptureError(f"--map {self.map_file}: the name of the page must end in .html")
        if not self.map_file.parent.is_dir():
            raise CaptureError(f"--map {self.map_file}: there is no folder {self.map_file.parent}")


class Outputs:
    """The export and the page that the options ask for. Text and JSON differ between commands, and are theirs."""

    def __init__(self, options: OutputOptions, messages: Console) -> None:
        self._path, self._messages = options.map_file, messages
        self.marks = options.marks()
        export = _EXPORTS.get(options.form)
        known = ExportOptions(options.tracks, self.marks, options.stale, begins_a_file())
        self._export = export(write_out, known) if export else None
        self._page = Page(self.marks)

    def add(self, entries: Sequence[Entry]) -> None:
        """Write the next entries."""
        if self._export:
            self._export.add(entries)
        if self._path:
            self._page.add(entries)

    def finish(self) -> None:
        """Complete the export, and write the page if there is anything to show.

        Raises:
            CaptureError: the page cannot be written.
        """
        if self._export:
            self._export.end()
        if self._path is None:
            return
        if not self._page:
            self._messages.print(f"{self._path} was not written: there is nothing to show", soft_wrap=True)
            return
        try:
            self._page.write(self._path)
        except OSError as error:
            raise CaptureError(f"--map {self._path}: {error.strerror}") from None
        self._messages.print(f"map: {self._path}", soft_wrap=True)
