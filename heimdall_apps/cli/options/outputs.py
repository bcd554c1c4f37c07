"""The output options shared by the `locate`, `follow` and `result` commands."""

import logging
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

from heimdall.client.steps.write import EXPORTS, Writing
from heimdall.errors import CaptureError
from heimdall.infra.whole_files import holds_something_else
from heimdall.inputs.files.overwriting import refuse_overwriting
from heimdall.inputs.receivers.listed import frame_of
from heimdall.inputs.text.quantities import MAY_BE_METRES, parse_mark
from heimdall.output.exports.export import DEFAULT_STALE_S, ExportOptions
from heimdall.wire.geo import Receiver
from heimdall_apps.cli.console.messages import begins_a_file
from heimdall_apps.cli.options import parameters as p

logger = logging.getLogger(__name__)

_PLAIN_MARK: Final = re.compile(f".+={MAY_BE_METRES.pattern}")
"""Matches a `--mark` value whose coordinates could be metres in a local frame, rather than degrees."""
_OWN_HEAD: Final = rb"(?s)\A.{0,1024}default-src 'none'[^>]*>\s*<title>Heimdall: "
"""The maps of all releases begin with such a policy and title. A user's page may have the title, or embed a map."""


@dataclass(frozen=True, slots=True)
class OutputOptions:
    """The options that choose the outputs."""

    map_file: Annotated[Path | None, p.output("--map FILE", "Write a map: one HTML page that opens offline.")] = None
    mark: Annotated[
        list[str] | None,
        p.output(
            "--mark NAME=LAT,LON",
            "A known position; its distance from each fix is shown. Use NAME=X,Y for receivers in local coordinates. "
            "Repeatable.",
        ),
    ] = None
    csv: Annotated[bool, p.output("--csv", "Print a table for a spreadsheet, pandas or QGIS.")] = False
    kml: Annotated[bool, p.output("--kml", "Print KML for Google Earth.")] = False
    geojson: Annotated[bool, p.output("--geojson", "Print one GeoJSON FeatureCollection.")] = False
    geojson_seq: Annotated[bool, p.output("--geojson-seq", "Print a GeoJSON text sequence (RFC 8142).")] = False
    json: p.AsJson = False
    cot: Annotated[bool, p.output("--cot", "Print Cursor on Target XML.")] = False
    stale: Annotated[float, p.output("--stale SECONDS", "Lifetime of Cursor on Target events.", ge=1)] = DEFAULT_STALE_S
    tracks: Annotated[
        bool, p.output("--tracks", "Add the track of each source: smoothed position, speed and course.")
    ] = False
    shared_error: Annotated[
        float,
        p.output(
            "--shared-error SHARE",
            "With --tracks: the fraction of a fix's error variance that consecutive fixes have in common, from 0 to 1.",
            ge=0,
            le=1,
        ),
    ] = 0.5
    verbose: p.Verbose = False

    @property
    def form(self) -> str:
        """The format of standard output: `text`, `json`, or the name of an export format.

        Raises:
            CaptureError: several were chosen.
        """
        chosen = [name for name in (*EXPORTS, "json") if getattr(self, name)]
        if len(chosen) > 1:
            raise CaptureError(f"--{' and --'.join(chosen).replace('_', '-')}: choose one")
        return chosen[0] if chosen else "text"

    @property
    def needs_geojson(self) -> bool:
        """Whether the chosen output needs the GeoJSON features of the results. If not, jobs can omit them."""
        return self.json or self.geojson or self.geojson_seq

    def writing(self) -> Writing:
        """Convert these options to the settings of a `Writer`."""
        return Writing(
            form=self.form,
            export=ExportOptions(self.tracks, (), self.stale, begins_a_file()),
            marks=self.mark or (),
            shared_error=self.shared_error if self.tracks else None,
            page=self.map_file,
        )

    def check(
        self, files: Sequence[str] = (), receivers: Sequence[Receiver] | None = None, arrivals: Path | None = None
    ) -> None:
        """Raise CaptureError if the output options conflict, or the path of the HTML report is unusable.

        Args:
            files: the positional arguments, which are checked for an output file given by mistake.
            receivers: the receivers, which define the coordinate frame of `--mark`, or None if they are not known yet.
            arrivals: the table of timestamps that the command reads.
        """
        form = self.form
        for name in (name for name in files if name.lower().endswith(f".{form}")):
            mistake = f"--{form} takes no file name, because it prints to standard output"
            if not Path(name).exists():
                raise CaptureError(f"{mistake}: write --{form} > {name}")
            # A wildcard may have matched the receiver table, so the advice must not be to overwrite this file.
            logger.warning("warning: %s is read as an input. %s: write --%s > FILE", name, mistake, form)
        for text in self.mark or ():
            try:
                parse_mark(text, frame_of(receivers or ()))
            except CaptureError:
                if receivers is not None or not _PLAIN_MARK.fullmatch(text):
                    raise
        if self.map_file is None:
            return
        if self.map_file.suffix.lower() not in {".html", ".htm"}:  # It may be the first recording.
            raise CaptureError(f"--map {self.map_file}: the file name must end in .html")
        if not self.map_file.parent.is_dir():
            raise CaptureError(f"--map {self.map_file}: there is no folder {self.map_file.parent}")
        refuse_overwriting(self.map_file, [arrivals] if arrivals else files, "--map")
        if holds_something_else(self.map_file, _OWN_HEAD):
            raise CaptureError(
                f"--map {self.map_file}: this would overwrite a page that is no map: choose another name"
            )
