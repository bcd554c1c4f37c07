"""`heimdall calibrate FILE…`: estimate the receivers' clock errors from a transmitter at a known position."""

import logging
import math
import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from pathlib import Path
from statistics import median_low
from types import MappingProxyType
from typing import Annotated, Final, NamedTuple

import orjson
import typer
from rich.table import Table

from heimdall.errors import CaptureError
from heimdall.errors.message import Message, for_command
from heimdall.infra.whole_files import write_whole
from heimdall.inputs.calibration.fit import MAX_DRIFT_PPM, WANDER_PPB, fit_clocks, usual_sigma_ns
from heimdall.inputs.calibration.misfit import FittedClock, doubts, misplaced, refuse_uneven
from heimdall.inputs.calibration.position import apparent_step_m, biases, out_of_reach, typed_step_m
from heimdall.inputs.calibration.references import Reference, from_arrivals, from_capture
from heimdall.inputs.calibration.wander import MOST_WANDER_PPB
from heimdall.inputs.files.combine import is_one_scene
from heimdall.inputs.files.load import load_scenes
from heimdall.inputs.files.missing import naming_all_missing
from heimdall.inputs.files.notes import UNREADABLE, log_notes
from heimdall.inputs.files.overwriting import refuse_overwriting
from heimdall.inputs.files.readers.raw_iq import STDIN
from heimdall.inputs.files.reading import ReadOptions, Window
from heimdall.inputs.files.sidecars import expanded
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.job.transmission import Transmission
from heimdall.inputs.receivers.assumptions import Assumptions
from heimdall.inputs.receivers.clock import UNCALIBRATED
from heimdall.inputs.receivers.listed import frame_of, listed
from heimdall.inputs.receivers.replacing import loss_by_replacing
from heimdall.inputs.receivers.table import receivers_table
from heimdall.inputs.text.quantities import parse_place
from heimdall.inputs.timestamps.stream import open_arrivals
from heimdall.numerics.geo.paths import METRES_PER_NS, clock_sigma_m
from heimdall.wire.geo import Point, Receiver
from heimdall.wire.job import Arrivals
from heimdall.wire.text import printable
from heimdall_apps.cli.console.exits import ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.messages import showing_log, stderr, stdout
from heimdall_apps.cli.options import parameters as p
from heimdall_apps.cli.options.file_options import FileOptions
from heimdall_apps.cli.options.option_groups import grouped
from heimdall_apps.cli.options.parameters import option
from heimdall_apps.cli.options.timestamp_options import StampOptions

logger = logging.getLogger(__name__)

_PART: Final = re.compile(r"(\d+\.?\d*|\.\d+)[:-](\d+\.?\d*|\.\d+)", re.ASCII)
_NO_POSITION: Final = "the reference transmitter's position is missing: give --at LAT,LON[,ALT]"

Files = Annotated[
    list[str] | None,
    typer.Argument(
        metavar="FILE",
        description="Recordings of the reference transmitter, in any format that `heimdall locate` reads.",
    ),
]
At = Annotated[
    str | None,
    option(
        "--at LAT,LON[,ALT]",
        "Position of the reference transmitter, in degrees and metres above the ellipsoid. Its last digit counts "
        "as its accuracy. Not needed if the --arrivals table has positions.",
    ),
]
Parts = Annotated[
    list[str] | None,
    option("--part FROM:TO", "Time range in which the reference transmits, in seconds; repeatable."),
]
Captures = Annotated[
    list[int] | None, option("--capture N", "Index of a capture that contains the reference; repeatable.", ge=0)
]
Out = Annotated[Path, option("--out FILE", "Where to write the receiver table with the clock calibration.")]
MaxAge = Annotated[
    float | None,
    option(
        "--max-age SECONDS",
        "Seconds for which the calibration stays valid, before and after the references. Default: 30, or 3600 for "
        "clocks on GNSS.",
        ge=0,
        le=1e8,
    ),
]
MaxDrift = Annotated[float, option("--max-drift PPM", "Largest clock drift to accept, in ppm.", ge=0)]
WanderPpb = Annotated[
    float,
    option(
        "--wander PPB",
        "How much a free-running clock's frequency changes per second, in ppb; about 0.5 for a TCXO. Used if the "
        "references cannot measure it.",
        ge=0.001,
        le=MOST_WANDER_PPB,
    ),
]
Gnss = Annotated[bool, option("--gnss", "Assume no drift for clocks that appear to be locked to GNSS.")]
Force = Annotated[
    bool,
    option(
        "--force", "Write the table even if it is probably wrong, or if it replaces one despite a skipped recording."
    ),
]

app = command_app()


class _References(NamedTuple):
    """The measured reference transmissions, their receivers, and a typical transmitter position and frequency.

    `sources` holds the references whose position is that of `--at`, by the name of their transmitter.
    """

    receivers: Sequence[Receiver]
    references: list[Reference]
    place: Point
    frequency_hz: float | None
    has_skipped_recordings: bool = False
    overridden_m: Mapping[str, float] = MappingProxyType({})
    sources: Mapping[str, Sequence[Reference]] = MappingProxyType({})


@app.command(
    epilog=(
        "Exit codes: 0 written; 2 wrong input, no calibration is possible, it is probably wrong, or an unusable "
        "recording was skipped. With 2, an existing table is kept, unless all files were readable and all receivers "
        "were calibrated. Example: heimdall calibrate --at 45.04012,7.74388,715 "
        "--part 0:0.4 --part 1.2:1.6 --receivers receivers.csv --out clocks.csv --in-order a.wav b.wav c.wav"
    ),
)
@grouped
def calibrate(  # noqa: PLR0913 - a command's options
    files: Files = None,
    *,
    out: Out,
    at: At = None,
    part: Parts = None,
    capture: Captures = None,
    max_age: MaxAge = None,
    max_drift: MaxDrift = MAX_DRIFT_PPM,
    wander: WanderPpb = WANDER_PPB,
    gnss: Gnss = False,
    force: Force = False,
    stamps: StampOptions,
    described: FileOptions,
    json: p.AsJson = False,
) -> None:
    """Estimate each receiver's clock error, and write a table for the --receivers option of other commands."""
    messages = stderr(soft_wrap=True)
    with reporting_errors(messages), showing_log(messages) as report:
        if bool(files) == (stamps.arrivals is not None):
            raise CaptureError(
                "give recordings of the reference transmitter or its times of arrival (--arrivals), but not both"
            )
        if described.propagation == "sky":
            raise CaptureError(
                "a reference that arrives by sky wave cannot calibrate clocks, because its path length is uncertain: "
                "choose a nearer one"
            )
        refuse_overwriting(out, [stamps.arrivals] if stamps.arrivals else files or [], "--out")
        # Only a receiver's own sigma says that it follows GNSS, so --time-sigma is not filled in.
        unstated = replace(described, time_sigma=None, height=None, height_sigma=None)
        reading = unstated.reading()
        # The table of an earlier calibration may be given for its positions.
        uncalibrated = type(reading.receivers)(listed(receiver, clock=None) for receiver in reading.receivers)
        reading = replace(reading, receivers=uncalibrated)
        place = None if at is None else parse_place(at, "--at", frame_of(reading.receivers))
        if files:
            with naming_all_missing(files, reading, needs_sigma=False):
                heard = _references_from_recordings(files, _readings(reading, part, capture), place, report)
        else:
            heard = _references_from_arrivals(stamps, unstated, reading, place)
        _check_reach(heard, force=force)
        stated_ns, usual_ns = described.time_sigma_ns(), usual_sigma_ns(heard.receivers)
        sigma_ns = usual_ns if stated_ns is None else stated_ns
        bias_ns = _bias_ns(heard, (at, place) if at and place else None, clock_sigma_m(heard.receivers, sigma_ns))
        on_gnss = {receiver.id for receiver in heard.receivers if gnss or receiver.time_sigma_ns is not None}
        fitted = fit_clocks(
            heard.references,
            sigma_ns=sigma_ns,
            usual_ns=usual_ns,
            max_age_s=max_age,
            max_drift_ppm=max_drift,
            wander_ppb=wander,
            gnss=on_gnss,
            long_delays=gnss,
            bias_ns=bias_ns,
        )
        if files:
            refuse_uneven(fitted)
        _object(misplaced(fitted, heard.references, heard.receivers, sigma_ns or usual_ns, heard.sources), force=force)
        for doubt in doubts(fitted, heard.references, sigma_ns):
            _warn(doubt)
        _advise_on_gnss(fitted, on_gnss, is_given=gnss)
        is_incomplete = heard.has_skipped_recordings or UNREADABLE in report.left_out
        if is_incomplete and not force and _is_table(out) and _may_lose_a_clock(heard, fitted, report):
            raise CaptureError(f"a recording was skipped, so the existing {out} is kept: --force replaces it anyway")
        table = _table(heard.receivers, fitted, are_channels=_are_channels(files or [], reading))
        _write(out, table, described.receivers)
    _report(fitted, json=json)
    messages.print(f"written: {out}")
    if is_incomplete:
        raise typer.Exit(ExitCode.USAGE)


def _warn(doubt: str) -> None:
    stderr(soft_wrap=True).print(f"! {for_command(doubt)}", style="yellow")


def _object(objection: str | None, *, force: bool) -> None:
    """Raise CaptureError if there is a reason to think that the calibration is wrong. With `force`, only warn."""
    if objection and not force:
        raise CaptureError(
            f"this calibration is probably wrong: {objection}. Nothing was written; --force writes the table anyway"
        )
    if objection:
        _warn(f"this calibration is probably wrong: {objection}")


def _check_reach(heard: _References, *, force: bool) -> None:
    if objection := out_of_reach(heard.place, heard.receivers, heard.frequency_hz):
        _object(objection, force=force)


def _bias_ns(heard: _References, at: tuple[str, Point] | None, sigma_m: float) -> float:
    """Warn of what is assumed about the positions, and return the sigma that the clocks need for it.

    Args:
        at: the text and the value of `--at`.
    """
    for _, doubt in Assumptions(heard.overridden_m).about_positions(sigma_m):
        _warn(doubt)
    places = {reference.place.coordinates[:2] for reference in heard.references if reference.place}
    if at and at[1].coordinates[:2] in places:
        step_m = typed_step_m(*at)
    else:  # The rounding of many positions shows as scatter.
        step_m = apparent_step_m(heard.place) if len(places) == 1 else 0.0
    found = biases(heard.place, step_m, heard.receivers, sigma_m)
    for warning in filter(None, (bias.warning for bias in found)):
        _warn(warning)
    return math.hypot(*(bias.sigma_m for bias in found)) / METRES_PER_NS


def _may_lose_a_clock(heard: _References, fitted: Mapping[str, FittedClock], report: InputReport) -> bool:
    """Return whether a receiver may lack a clock in the new table. An unreadable file does not say whose it is."""
    calibrated = {name for name, found in fitted.items() if found.clock}
    return UNREADABLE in report.left_out or any(receiver.id not in calibrated for receiver in heard.receivers)


def _is_table(out: Path) -> bool:
    """Return whether writing to a path would replace something. A new temporary file is empty."""
    return out.is_file() and out.stat().st_size > 0


def _advise_on_gnss(fitted: Mapping[str, FittedClock], on_gnss: Collection[str], *, is_given: bool) -> None:
    """Warn about receivers to which `--gnss` could not be applied, and suggest the option if it would help."""
    if is_given and (free := [name for name, found in fitted.items() if found.free_running]):
        _warn(
            f"--gnss is not applied to {', '.join(free)}: the references do not confirm that their clock offsets are "
            "constant. A reference that moves has the same effect"
        )
    if any(found.clock and not found.free_running and name not in on_gnss for name, found in fitted.items()):
        logger.info(
            "some clocks appear to be locked to GNSS. If they are, give --gnss, so that their uncertainty does not "
            "grow with the calibration's age"
        )


def _references_from_arrivals(
    stamps: StampOptions, described: FileOptions, reading: ReadOptions, place: Point | None
) -> _References:
    assert stamps.arrivals is not None
    given = stamps.given(replace(described, rx=None, receivers=None, propagation=None))
    table = open_arrivals(stamps.arrivals, replace(given, receivers=reading.receivers, is_synchronised=False))
    heard = _references_from_table(chain.from_iterable(table.batches()), reading, place, given.report)
    for note in given.report.messages():
        _warn(note)
    return heard


def _references_from_table(
    table: Iterable[Transmission], reading: ReadOptions, place: Point | None, report: InputReport
) -> _References:
    """Collect reference transmissions from a table, skipping those that are invalid or have no known position."""
    references, places, faults, unplaced = [], [], [], 0
    overridden_m: dict[str, float] = {}
    sources: dict[str | None, list[Reference]] = {}
    has_heights = False
    for transmission in table:
        overridden_m |= transmission.assumed.overridden_m if transmission.assumed else {}
        for receiver in transmission.ignored:
            report.add("receptions", f"{receiver.id} in {transmission.name} ({receiver.reason})")
        if not isinstance(transmission.job, Arrivals):
            faults.append(transmission.job)
        elif len(transmission.job.receivers) == 1:
            report.add("transmissions", f"{transmission.name} (only one receiver detected it)")
        elif known := transmission.place or (place and _with_height(place, transmission.job)):
            references.append(from_arrivals(transmission.job.receivers, known))
            sources.setdefault(None if transmission.place else transmission.source, []).append(references[-1])
            places.append((known.longitude, known.latitude, known.altitude_m))
            has_heights |= known.is_3d
        else:
            unplaced += 1
    if not (references or unplaced or faults) and "transmissions" in report.left_out:
        raise CaptureError("no reference was detected by two or more receivers: check the transmissions' names")
    if not references:
        advice = f"{_NO_POSITION}, or add the columns latitude, longitude and height_m to the --arrivals table"
        raise CaptureError(advice if unplaced or not faults else str(faults[0]))
    if faults:
        _warn(f"faulty transmissions are left out: {len(faults)}; the first: {faults[0]}")
    if unplaced:
        logger.info("%d transmissions are left out, because they have no position", unplaced)
    coordinates = [median_low(axis) for axis in zip(*places, strict=True)]
    middle = Point.model_validate({"coordinates": coordinates if has_heights else coordinates[:2]})
    frequency_hz = reading.center_frequency
    named = {source: own for source, own in sources.items() if source}
    return _References(reading.receivers, references, middle, frequency_hz, overridden_m=overridden_m, sources=named)


def _with_height(place: Point, job: Arrivals) -> Point:
    """Complete a position that has no altitude with the height that the table gives for this transmission."""
    height_m = job.transmitter.height_m if job.transmitter else None
    if height_m is None or place.is_3d:
        return place
    return Point(coordinates=(place.longitude, place.latitude, height_m))


def _readings(reading: ReadOptions, parts: Sequence[str] | None, captures: Sequence[int] | None) -> list[ReadOptions]:
    windows = []
    for text in parts or ():
        match = _PART.fullmatch(text.strip())
        if match is None or float(match[1]) >= float(match[2]):
            raise CaptureError(f"--part {text}: it must be FROM:TO in seconds, such as 0:0.4")
        windows.append(Window(float(match[1]), float(match[2]) - float(match[1])))
    indices: Sequence[int | None] = captures or [None]
    return [replace(reading, capture=index, window=window) for index in indices for window in windows or [Window()]]


def _references_from_recordings(
    files: Sequence[str], readings: Sequence[ReadOptions], place: Point | None, report: InputReport
) -> _References:
    if place is None:
        raise CaptureError(_NO_POSITION)
    receivers: dict[str, Receiver] = {}
    references, faults, frequency_hz = [], [], None
    overridden_m: dict[str, float] = {}
    for loaded in (scene for reading in readings for scene in load_scenes(files, reading, None)):
        log_notes(logger, loaded.classified_notes, report)
        if loaded.assumed:
            overridden_m |= loaded.assumed.overridden_m
        frequency_hz = loaded.capture.center_frequency
        receivers |= {receiver.id: receiver for receiver in loaded.capture.receivers}
        try:
            references += from_capture(loaded.capture, place)
        except CaptureError as error:
            faults.append(Message(f"{loaded.name}: ", error))
    # The user has chosen each part or capture, so there a fault is a mistake.
    if faults and (not references or len(readings) > 1):
        raise CaptureError(faults[0])
    for fault in faults:
        report.skip("recordings", fault)
    known = readings[0].receivers or list(receivers.values())
    return _References(
        known, references, place, frequency_hz, has_skipped_recordings=bool(faults), overridden_m=overridden_m
    )


def _are_channels(files: Sequence[str], reading: ReadOptions) -> bool:
    """Return whether all receivers were recorded as channels of a single file.

    If so, the calibrated receiver table needs a row for every channel.
    """
    if not files or STDIN in files:
        return bool(files)
    return not is_one_scene([Path(file) for file in expanded(files)], reading, may_skip=True)


def _table(receivers: Sequence[Receiver], fitted: Mapping[str, FittedClock], *, are_channels: bool) -> str:
    """Return the calibrated receiver table. An uncalibrated receiver stays usable only if it seems GNSS-disciplined."""
    any_gnss = not all(fit.free_running for fit in fitted.values())
    kept, clocks = [], {name: found.clock for name, found in fitted.items() if found.clock}
    for receiver in receivers:
        found = fitted.get(receiver.id)
        if found and found.clock:
            kept.append(receiver.model_copy(update={"time_sigma_ns": float(f"{found.clock.scatter_ns:.4g}")}))
        elif found is None and any_gnss:
            kept.append(receiver)
        else:
            logger.info("%s is left out: %s", receiver.id, found.note if found else "it detected no reference")
            if are_channels:
                kept.append(receiver)
                clocks[receiver.id] = UNCALIBRATED
    return receivers_table(kept, clocks)


def _write(out: Path, table: str, given: Path | None) -> None:
    """Write the table, unless it would replace something that it lacks. `given` is the table that was read."""
    try:
        if _is_table(out) and (loss := loss_by_replacing(out, table, is_input=bool(given and given.samefile(out)))):
            raise CaptureError(f"--out {out}: this would overwrite {loss}: choose another name")
        write_whole(out, table.encode())
    except OSError as error:
        raise CaptureError(f"--out {out}: {error.strerror}") from None


def _report(fitted: Mapping[str, FittedClock], *, json: bool) -> None:
    rows = [
        {
            "receiver": name,
            "clock": "free" if fit.free_running else "gnss",
            "references": fit.references,
            "offset_ns": round(fit.clock.offset_ns, 2),
            "drift_ppm": round(fit.clock.drift_ppm, 4),
            "residual_ns": round(fit.residual_ns, 2),
            "wander_ppb": round(fit.wander_ppb, 3),
        }
        for name, fit in fitted.items()
        if fit.clock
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
