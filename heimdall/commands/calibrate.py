"""`heimdall calibrate FILE…`: estimate the receivers' clocks from a transmitter at a known place.

Exit codes: 0 the table is written; 2 wrong input, or the references do not allow a calibration.
"""

import logging
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import orjson
import typer
from rich.table import Table

from heimdall.calibration.clocks import receivers_table
from heimdall.calibration.fit import MAX_DRIFT_PPM, FittedClock, fit_clocks, mistuned, refuse_uneven
from heimdall.calibration.references import Reference, from_arrivals, from_capture
from heimdall.commands.common import parameters as p
from heimdall.commands.common.exits import command_app, reporting_errors
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.common.messages import showing_log, stderr, stdout
from heimdall.commands.common.option_groups import grouped
from heimdall.errors import CaptureError
from heimdall.files.arrivals import read_arrivals
from heimdall.files.load import load_scenes
from heimdall.files.reading import ReadOptions, Window
from heimdall.output.notes import merged_notes
from heimdall.quantities import given_receivers, parse_place
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.text import printable

logger = logging.getLogger(__name__)

_SIGMA_NS: Final = 100.0
_PART: Final = re.compile(r"(\d+\.?\d*|\.\d+)[:-](\d+\.?\d*|\.\d+)", re.ASCII)

Files = Annotated[
    list[str] | None, typer.Argument(metavar="FILE", help="Recordings of the reference, as for `heimdall locate`.")
]
At = Annotated[
    str | None,
    typer.Option(
        "--at", metavar="LAT,LON[,ALT]", help="Place of the reference; a table of arrivals may state its own."
    ),
]
Parts = Annotated[
    list[str] | None,
    typer.Option("--part", metavar="FROM:TO", help="Seconds of the recording that hold the reference; repeatable."),
]
Captures = Annotated[
    list[int] | None, typer.Option("--capture", min=0, help="Index of a capture that holds the reference; repeatable.")
]
Out = Annotated[Path, typer.Option("--out", metavar="FILE", help="The receivers' table to write, with the clocks.")]
MaxAge = Annotated[
    float | None,
    typer.Option(
        "--max-age",
        min=0,
        max=1e8,
        metavar="SECONDS",
        help="How long before and after the references the table holds; default: 30, or 3600 for clocks on GNSS.",
    ),
]
MaxDrift = Annotated[float, typer.Option("--max-drift", min=0, metavar="PPM", help="Greatest plausible drift.")]

app = command_app()


@app.command(
    epilog="Exit codes: 0 written; 2 wrong input, or no calibration is possible. Example: heimdall calibrate --at "
    "45.04,7.74,715 --part 0:0.4 --part 1.2:1.6 --receivers receivers.csv --out clocks.csv a.wav b.wav c.wav",
)
@grouped
def calibrate(  # noqa: PLR0913 - a command's options
    files: Files = None,
    *,
    out: Out,
    at: At = None,
    arrivals: p.ArrivalsFile = None,
    part: Parts = None,
    capture: Captures = None,
    max_age: MaxAge = None,
    max_drift: MaxDrift = MAX_DRIFT_PPM,
    described: FileOptions,
    json: p.AsJson = False,
) -> None:
    """Estimate each receiver's clock offset and drift, for `locate` and `publish` to apply with --receivers."""
    messages = stderr(soft_wrap=True)
    with reporting_errors(messages), showing_log(messages):
        if bool(files) == (arrivals is not None):
            raise CaptureError("give recordings of the reference, or --arrivals")
        if described.propagation == "sky":
            raise CaptureError("a sky wave's path is not known well enough: choose a nearer reference")
        place = None if at is None else parse_place(at, "--at")
        receivers: Sequence[Receiver]
        if arrivals is not None:
            receivers = given_receivers(described.rx or [], described.receivers)
            references = list(_of_table(arrivals, receivers, place))
        else:
            receivers, references = _of_recordings(files or [], _readings(described.reading(), part, capture), place)
        stated_ns = described.time_sigma_ns()
        sigma_ns = _SIGMA_NS if stated_ns is None else stated_ns
        fitted = fit_clocks(references, sigma_ns=sigma_ns, max_age_s=max_age, max_drift_ppm=max_drift)
        if arrivals is None:
            refuse_uneven(fitted)
        for name, ppm in mistuned(fitted).items():
            doubt = f"the drift of {name} is {ppm:+.2f} ppm from its tuning error: it may have lost samples"
            messages.print(f"! {doubt}", style="yellow")
        _write(out, receivers, fitted, sigma_ns)
    _report(fitted, json=json)
    messages.print(f"written: {out}")


def _of_table(path: Path, receivers: Sequence[Receiver], place: Point | None) -> Iterator[Reference]:
    for transmission in read_arrivals(path, receivers):
        if isinstance(transmission.job, CaptureError):
            raise transmission.job
        known = transmission.place or place
        if known is None:
            raise CaptureError(f"{transmission.name} has no place: give --at, or the columns latitude and longitude")
        yield from_arrivals(transmission.job.receivers, known)


def _readings(reading: ReadOptions, parts: Sequence[str] | None, captures: Sequence[int] | None) -> list[ReadOptions]:
    windows = []
    for text in parts or ():
        match = _PART.fullmatch(text.strip())
        if match is None or float(match[1]) >= float(match[2]):
            raise CaptureError(f"--part {text}: it must be FROM:TO in seconds, such as 0:0.4")
        windows.append(Window(float(match[1]), float(match[2]) - float(match[1])))
    indices: Sequence[int | None] = captures or [None]
    return [replace(reading, capture=index, window=window) for index in indices for window in windows or [Window()]]


def _of_recordings(
    files: Sequence[str], readings: Sequence[ReadOptions], place: Point | None
) -> tuple[Sequence[Receiver], list[Reference]]:
    if place is None:
        raise CaptureError("give the place of the reference: --at LAT,LON[,ALT]")
    receivers: dict[str, Receiver] = {}
    references = []
    for loaded in (one for reading in readings for one in load_scenes(files, reading, None)):
        for note in merged_notes(loaded.notes):
            logger.info("%s", note)
        receivers |= {one.id: one for one in loaded.capture.receivers}
        try:
            references += from_capture(loaded.capture, place)
        except CaptureError as error:
            raise CaptureError(f"{loaded.name}: {error}") from None
    return readings[0].receivers or list(receivers.values()), references


def _write(out: Path, receivers: Sequence[Receiver], fitted: Mapping[str, FittedClock], sigma_ns: float) -> None:
    """A receiver without a calibration stays in the table only if its clock can be taken to follow GNSS."""
    any_gnss = not all(one.free_running for one in fitted.values())
    kept = []
    for receiver in receivers:
        found = fitted.get(receiver.id)
        if found and found.clock:
            kept.append(receiver.model_copy(update={"time_sigma_ns": round(max(sigma_ns, found.residual_ns), 1)}))
        elif found is None and any_gnss:
            kept.append(receiver)
        else:
            logger.info("%s is left out: %s", receiver.id, found.note if found else "it heard no reference")
    clocks = {name: one.clock for name, one in fitted.items() if one.clock}
    try:
        out.write_text(receivers_table(kept, clocks), encoding="utf-8")
    except OSError as error:
        raise CaptureError(f"--out {out}: {error.strerror}") from None


def _report(fitted: Mapping[str, FittedClock], *, json: bool) -> None:
    rows = [
        {
            "receiver": name,
            "clock": "free" if one.free_running else "gnss",
            "references": one.references,
            "offset_ns": round(one.clock.offset_ns, 1),
            "drift_ppm": round(one.clock.drift_ppm, 4),
            "residual_ns": round(one.residual_ns, 1),
        }
        for name, one in fitted.items()
        if one.clock
    ]
    if json:
        typer.echo(b"\n".join(map(orjson.dumps, rows)))
        return
    table = Table(box=None, header_style="dim")
    for name, value in rows[0].items():
        table.add_column(name, justify="left" if isinstance(value, str) else "right")
    for row in rows:
        table.add_row(*(printable(str(value)) for value in row.values()))
    stdout().print(table)
