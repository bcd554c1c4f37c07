"""`heimdall publish FILE…`: cut recordings into windows, and publish each as a job.

Confirmed jobs go to standard output with `--json`, everything else to standard error.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Final

import typer
from rich.console import Console

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.claim_store import ClaimStore
from heimdall.client.options import DEFAULT_OUTSTANDING, DEFAULT_TIMEOUT_S, PublishOptions
from heimdall.client.steps.prepare import check_within
from heimdall.client.transport.job_message import check_truth, context_headers
from heimdall.errors import CaptureError, LocalizationError
from heimdall.errors.message import Message
from heimdall.inputs.files.combine import open_scenes
from heimdall.inputs.files.folders import POLL_S, SETTLED_S, WatchedFolder, files_in
from heimdall.inputs.files.formats import Source, check
from heimdall.inputs.files.load import JOB_BYTES
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.sidecars import expanded
from heimdall.inputs.files.windows import Windows
from heimdall.inputs.job.omissions import InputReport
from heimdall.inputs.text.quantities import parse_quantity, parse_rate
from heimdall.inputs.watching.journal import Journal
from heimdall.inputs.watching.scenes import WAIT_S, SceneWatcher, check_folders
from heimdall.wire.job import ROUTING_KEY
from heimdall_apps.cli.commands.publish.progress import Progress
from heimdall_apps.cli.commands.publish.windows import Publishing, RecordingOptions
from heimdall_apps.cli.console.exits import INTERRUPTED, ExitCode, command_app, reporting_errors
from heimdall_apps.cli.console.messages import showing_log, stderr
from heimdall_apps.cli.options import parameters as p
from heimdall_apps.cli.options.band_options import BandOptions
from heimdall_apps.cli.options.file_options import FileOptions
from heimdall_apps.cli.options.option_groups import grouped

logger = logging.getLogger(__name__)

DEFAULT_ASK_S: Final = 5.0
DEFAULT_PATIENCE_S: Final = 600.0
DEFAULT_CLAIMS_ABOVE: Final = 1024 * 1024
_MOST_WINDOWS_PER_S: Final = 1000
_MS_PER_S: Final = 1000.0


_flow: Final = p.panel("Publishing")


@dataclass(frozen=True, slots=True)
class FlowOptions:
    """The options that say when and how jobs are sent."""

    url: p.Url = p.DEFAULT_URL
    routing_key: p.RoutingKey = ROUTING_KEY
    ask: Annotated[
        float, _flow("--ask SECONDS", "Time to wait for a worker's reply to the first window; 0 = do not wait.", ge=0)
    ] = DEFAULT_ASK_S
    outstanding: Annotated[int, _flow("--outstanding N", "Maximum number of unconfirmed jobs.", ge=1, le=1000)] = (
        DEFAULT_OUTSTANDING
    )
    patience: Annotated[
        float, _flow("--patience SECONDS", "How long to retry if the queue is full or the broker is down.", ge=1)
    ] = DEFAULT_PATIENCE_S
    realtime: Annotated[bool, _flow("--realtime", "Publish no faster than the recording.")] = False
    journal: Annotated[
        Path | None,
        _flow(
            "--journal FILE", "Note the confirmed windows in this file, so that a restart continues where it stopped."
        ),
    ] = None
    watch: Annotated[bool, _flow("--watch", "Also publish new files in the folders, until Ctrl-C.")] = False
    together: Annotated[
        bool,
        _flow(
            "--together",
            "With --watch: combine the receivers' separate files into one job if they have the same time and "
            "frequency, or share a subfolder.",
        ),
    ] = False
    wait: Annotated[
        float, _flow("--wait SECONDS", "With --together: seconds to wait for the files of missing receivers.", ge=0)
    ] = WAIT_S
    claims: Annotated[
        str | None,
        _flow(
            "--claims PREFIX",
            "Claim-check store for jobs that are too large for a message: s3://bucket/prefix or file:///folder.",
        ),
    ] = None
    claims_above: Annotated[
        int, _flow("--claims-above BYTES", "With --claims: put jobs above this size into the store.", ge=0)
    ] = DEFAULT_CLAIMS_ABOVE
    json: Annotated[bool, p.output("--json", "Print each confirmed job as a line of JSON.")] = False


app = command_app()


@app.command(
    epilog=(
        "Exit codes: 0 all confirmed; 1 a worker rejects the first window, or there is no window; 2 wrong input, "
        "or no worker has the routing key; 3 the broker does not accept a job; 130 Ctrl-C (0 with --watch). Example: "
        "heimdall publish --window-ms 200 --windows-per-s 5 drive.sigmf-collection"
    ),
)
@grouped
def publish(  # noqa: PLR0913 - a command's options
    recordings: Annotated[
        list[Path],
        typer.Argument(
            metavar="FILE|FOLDER",
            description=(
                "Recordings, or folders of them: WAV, SigMF, .npy, raw IQ, or any format that `heimdall formats` lists."
            ),
        ),
    ],
    *,
    confidence: p.Confidence = None,
    session: Annotated[
        str | None,
        p.broker("--session ID", "A label that groups the fixes of one transmitter. Default: the file name."),
    ] = None,
    job_context: p.JobContext = None,
    truth: p.Truth = None,
    within: p.Within = None,
    priority: p.JobPriority = None,
    window_ms: p.WindowMs = None,
    windows_per_s: Annotated[
        str | None,
        p.windows(
            "--windows-per-s N",
            "Number of windows to take from each second of the recording. Default: consecutive windows without gaps.",
        ),
    ] = None,
    described: FileOptions,
    band: BandOptions,
    resample: p.Resample = None,
    ci16: p.Compact = False,
    flow: FlowOptions,
    verbose: p.Verbose = False,
) -> None:
    """Publish recordings window by window. See the results with `heimdall follow`."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages, verbose=verbose) as report:
        context_headers(job_context)
        check_truth(truth)
        check_within(within)
        options: PublishOptions = {
            "session_id": session,
            "confidence": confidence or None,
            "context": job_context,
            "truth": truth,
            "within": within,
            "priority": priority,
            "store": None if flow.claims is None else ClaimStore(flow.claims, above_bytes=flow.claims_above),
            "patience_s": flow.patience,
            "report": report,
        }
        how = RecordingOptions(
            windows=Windows(None if window_ms is None else window_ms / _MS_PER_S, _hop_s(windows_per_s)),
            options=options,
            resample=None if resample is None else parse_rate(resample, "--resample"),
            ask_s=0.0 if band.all_transmitters else flow.ask,  # Each emission has a rate of its own.
            compact=ci16,
            time_sigma_ns=described.time_sigma_ns(),
            realtime=flow.realtime,
            limit_bytes=JOB_BYTES if flow.together and flow.claims is None else None,
            all_transmitters=band.all_transmitters,
            min_snr_db=band.min_snr_db,
            routing_key=flow.routing_key,
        )
        _run([Path(name) for name in expanded(recordings)], described.reading(), how, flow, messages)


def _hop_s(rate: str | None) -> float | None:
    if rate is None:
        return None
    windows_per_s = parse_quantity(rate, "--windows-per-s")
    if windows_per_s <= 0:
        raise CaptureError(f"--windows-per-s {rate}: it must be above zero, such as --windows-per-s 5")
    if windows_per_s > _MOST_WINDOWS_PER_S:
        raise CaptureError(f"--windows-per-s {rate} looks like a sample rate: give --rate {rate} instead")
    return 1 / windows_per_s


def _run(
    paths: Sequence[Path], reading: ReadOptions, how: RecordingOptions, flow: FlowOptions, messages: Console
) -> None:
    report = how.options["report"] or InputReport()
    sources = [] if flow.watch else _sources(paths, reading, report)
    check_folders(paths if flow.watch else ())
    progress = Progress(messages, how.windows, report, by_line=flow.json)
    try:
        with Journal(flow.journal) as journal, progress:
            watched = _watched(paths, reading, flow, journal, report) if flow.watch else None
            asyncio.run(_publish(watched or sources, how, flow, journal, progress))
    except BaseException as error:
        is_ctrl_c = isinstance(error, KeyboardInterrupt)
        progress.summarise(flow.journal, interrupted=not (is_ctrl_c and flow.watch))
        if is_ctrl_c:
            raise typer.Exit(ExitCode.DONE if flow.watch else INTERRUPTED) from None
        raise
    progress.summarise(flow.journal, interrupted=False)
    if progress.nothing:
        messages.print("nothing published: every recording is shorter than one window", soft_wrap=True)
        raise typer.Exit(ExitCode.FAILED)


def _sources(paths: Sequence[Path], reading: ReadOptions, report: InputReport) -> list[Source]:
    """Open all recordings in advance, so that any invalid file is reported before publishing starts."""
    files = [file for path in paths for file in (_recordings_in(path, report) if path.is_dir() else [path])]
    if not files:
        raise CaptureError(f"{', '.join(map(str, paths))}: no recordings found")
    sources = open_scenes(files, reading)
    for source in sources:
        check(source)
    return sources


def _recordings_in(folder: Path, report: InputReport) -> list[Path]:
    found = files_in(folder)
    found.report_others(folder, report)
    return found.recordings


async def _publish(
    sources: list[Source] | AsyncIterator[Source],
    how: RecordingOptions,
    flow: FlowOptions,
    journal: Journal,
    progress: Progress,
) -> None:
    client = HeimdallClient(
        flow.url, connect_timeout=min(flow.patience, DEFAULT_TIMEOUT_S), routing_key=flow.routing_key
    )
    sender = client.sender(outstanding=flow.outstanding, patience_s=flow.patience)
    await sender.connect()
    async with client, AsyncExitStack() as closing:
        closing.push_async_callback(sender.close)
        publishing = Publishing(client, sender, how, journal, progress.confirmed)
        if isinstance(sources, list):
            for source in sources:
                progress.expect(source, publishing)
            for source in sources:
                await publishing.publish(source)
        else:
            async for source in sources:
                try:
                    progress.expect(source, publishing)
                    await publishing.publish(source)
                except (CaptureError, LocalizationError) as error:  # It only concerns this recording.
                    progress.report.add("recordings", Message(f"{source.name}: ", error))
                    logger.warning("%s", Message(f"{source.name}: skipped: ", error).escaped())
                await sender.require_routed()
        await sender.drain()
        await sender.require_routed()


async def _watched(
    paths: Sequence[Path], reading: ReadOptions, flow: FlowOptions, journal: Journal, report: InputReport
) -> AsyncIterator[Source]:
    """Watch folders for ever, and yield each recording once it is complete."""
    logger.info("watching %s; press Ctrl-C to stop", ", ".join(map(str, paths)))
    folders = [WatchedFolder(path, reading, SETTLED_S, paths.__contains__, report=report) for path in paths]
    together = SceneWatcher(paths, reading, journal, wait_s=flow.wait, report=report) if flow.together else None
    while True:
        scenes = together.look() if together else (scene for folder in folders for scene in folder.look().values())
        while scene := await asyncio.to_thread(next, scenes, ()):
            for source in scene:
                yield source
        await asyncio.sleep(POLL_S)
