"""`heimdall publish FILE…`: cut recordings into windows, and publish each as a job.

Confirmed jobs go to standard output with `--json`, everything else to standard error. Exit codes: 0 all confirmed;
1 a worker refuses the first window, or nothing was published; 2 wrong input; 3 the broker does not accept a job;
130 Ctrl-C.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Annotated, Any, Final

import typer
import typer.core
from rich.console import Console

from heimdall.claim_store import ClaimStore
from heimdall.client import HeimdallClient
from heimdall.commands.common import parameters as p
from heimdall.commands.common.band_options import BandOptions
from heimdall.commands.common.exits import INTERRUPTED, ExitCode, command_app, reporting_errors
from heimdall.commands.common.file_options import FileOptions
from heimdall.commands.common.messages import showing_log, stderr
from heimdall.commands.common.option_groups import grouped
from heimdall.commands.common.spellings import is_window_rate, warn
from heimdall.commands.publish_progress import Progress
from heimdall.errors import CaptureError, LocalizationError
from heimdall.files.combine import open_scenes
from heimdall.files.folders import POLL_S, files_in, watch
from heimdall.files.load import JOB_BYTES
from heimdall.files.reading import ReadOptions
from heimdall.files.sidecars import expanded
from heimdall.files.sources import Source, check
from heimdall.files.windows import Windows
from heimdall.journal import Journal
from heimdall.options import DEFAULT_OUTSTANDING, DEFAULT_TIMEOUT_S, PublishOptions
from heimdall.publishing import Publishing, RecordingOptions
from heimdall.quantities import parse_quantity, parse_rate
from heimdall.watching.scenes import WAIT_S, SceneWatcher, check_folders

logger = logging.getLogger(__name__)

DEFAULT_ASK_S: Final = 5.0
DEFAULT_PATIENCE_S: Final = 600.0
DEFAULT_CLAIMS_ABOVE: Final = 1024 * 1024
_MS_PER_S: Final = 1000.0

_Together = Annotated[
    bool,
    typer.Option(
        "--together",
        help="With --watch: each receiver writes its own files; combine those of one time and frequency.",
        rich_help_panel="Publishing",
    ),
]
_Wait = Annotated[
    float,
    typer.Option(
        "--wait",
        min=0,
        metavar="SECONDS",
        help="With --together: time to wait for missing receivers.",
        rich_help_panel="Publishing",
    ),
]


@dataclass(frozen=True, slots=True)
class _Task:
    """The options of the command."""

    url: str
    paths: Sequence[Path]
    reading: ReadOptions
    how: RecordingOptions
    outstanding: int
    watch: bool
    together: bool
    wait_s: float


class _PublishCommand(typer.core.TyperCommand):
    """Reads a small `--rate` beside `--sample-rate` by its former meaning; they are two names of one option."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        options = args[: args.index("--")] if "--" in args else args
        names = [one.partition("=")[0] for one in options]
        if "--rate" in names and "--sample-rate" in names and "--windows-per-s" not in names:
            index = names.index("--rate")
            _, equals, value = args[index].partition("=")
            with suppress(CaptureError):  # The command reports it.
                if _meant_as_windows(value if equals else "".join(args[index + 1 : index + 2])):
                    args = [*args[:index], f"--windows-per-s{equals}{value}", *args[index + 1 :]]
        return super().parse_args(ctx, args)


app = command_app()


@app.command(
    cls=_PublishCommand,
    epilog="Exit codes: 0 all confirmed; 1 a worker refuses the first window, or there is none; 2 wrong input, nothing "
    "sent; 3 the broker does not accept a job; 130 Ctrl-C. Example: heimdall publish --window-ms 200 --windows-per-s 5 "
    "drive.sigmf-collection",
)
@grouped
def publish(  # noqa: PLR0913 - a command's options
    recordings: p.PublishedFiles,
    *,
    url: p.Url = p.DEFAULT_URL,
    confidence: p.Confidence = None,
    session: p.PublishSession = None,
    window_ms: p.WindowMs = None,
    windows_per_s: p.WindowRate = None,
    described: FileOptions,
    band: BandOptions,
    resample: p.PublishResample = None,
    ci16: p.PublishCompact = False,
    ask: p.Ask = DEFAULT_ASK_S,
    outstanding: p.Outstanding = DEFAULT_OUTSTANDING,
    patience: p.Patience = DEFAULT_PATIENCE_S,
    realtime: p.Realtime = False,
    journal: p.JournalFile = None,
    watch: p.Watch = False,
    together: _Together = False,
    wait: _Wait = WAIT_S,
    claims: p.Claims = None,
    claims_above: p.ClaimsAbove = DEFAULT_CLAIMS_ABOVE,
    json: p.ConfirmedAsJson = False,
    verbose: p.Verbose = False,
) -> None:
    """Publish recordings window by window. See the results with `heimdall follow`."""
    messages = stderr()
    with reporting_errors(messages), showing_log(messages, verbose=verbose):
        rate = described.rate
        if rate is not None and window_ms is not None and windows_per_s is None and _meant_as_windows(rate):
            described, windows_per_s = replace(described, rate=None), rate
        options: PublishOptions = {
            "session_id": session,
            "confidence": confidence or None,
            "store": None if claims is None else ClaimStore(claims, above_bytes=claims_above),
            "patience_s": patience,
        }
        how = RecordingOptions(
            windows=Windows(None if window_ms is None else window_ms / _MS_PER_S, _hop_s(windows_per_s)),
            options=options,
            resample=None if resample is None else parse_rate(resample, "--resample"),
            ask_s=0.0 if band.all_transmitters else ask,  # Each emission has a rate of its own.
            compact=ci16,
            time_sigma_ns=described.time_sigma_ns(),
            realtime=realtime,
            limit_bytes=JOB_BYTES if together and claims is None else None,
            all_transmitters=band.all_transmitters,
            min_snr_db=band.min_snr_db,
        )
        paths = [Path(name) for name in expanded(recordings)]
        task = _Task(url, paths, described.reading(), how, outstanding, watch, together, wait)
        _run(task, journal, messages, json=json)


def _meant_as_windows(rate: str) -> bool:
    """Whether `--rate` is the old name of `--windows-per-s`; prints a warning."""
    if not is_window_rate(parse_rate(rate, "--rate")):
        return False
    warn(f"--rate {rate} is read as --windows-per-s {rate}, its former meaning; --rate is now the sample rate")
    return True


def _hop_s(rate: str | None) -> float | None:
    if rate is None:
        return None
    windows_per_s = parse_quantity(rate, "--windows-per-s")
    if windows_per_s <= 0:
        raise CaptureError(f"--windows-per-s {rate}: it must be above zero, such as --windows-per-s 5")
    if not is_window_rate(windows_per_s):
        raise CaptureError(f"--windows-per-s {rate}: this is a sample rate: give --rate {rate}")
    return 1 / windows_per_s


def _run(task: _Task, journal_file: Path | None, messages: Console, *, json: bool) -> None:
    files = _sources(task)
    progress = Progress(messages, task.how.windows, by_line=json)
    try:
        with Journal(journal_file) as journal, progress:
            asyncio.run(_publish(task, files, journal, progress))
    except KeyboardInterrupt:
        progress.summarise(journal_file, interrupted=not task.watch)
        raise typer.Exit(ExitCode.DONE if task.watch else INTERRUPTED) from None
    except BaseException:
        progress.summarise(journal_file, interrupted=True)
        raise
    progress.summarise(journal_file, interrupted=False)
    if progress.nothing:
        messages.print("nothing published: every recording is shorter than one window", soft_wrap=True)
        raise typer.Exit(ExitCode.FAILED)


def _sources(task: _Task) -> list[Source]:
    """Open all recordings, to find errors before the first is published."""
    if task.watch:
        check_folders(task.paths)
        return []
    files = [file for path in task.paths for file in (_recordings_in(path) if path.is_dir() else [path])]
    if not files:
        raise CaptureError(f"{', '.join(map(str, task.paths))}: no recordings found")
    sources = open_scenes(files, task.reading)
    for source in sources:
        check(source)
    return sources


def _recordings_in(folder: Path) -> list[Path]:
    found = files_in(folder)
    if note := found.note(folder):
        logger.info("%s", note)
    return found.recordings


async def _publish(task: _Task, sources: Sequence[Source], journal: Journal, progress: Progress) -> None:
    patience_s = task.how.options["patience_s"]
    client = HeimdallClient(task.url, connect_timeout=min(patience_s, DEFAULT_TIMEOUT_S))
    sender = client.sender(outstanding=task.outstanding, patience_s=patience_s)
    await sender.connect()
    async with client:
        publishing = Publishing(client, sender, task.how, journal, progress.confirmed)
        try:
            for source in sources:
                progress.expect(source, publishing)
            for source in sources:
                await publishing.publish(source)
            if task.watch:
                await _follow_folders(task, journal, publishing, progress)
            await sender.drain()
        finally:
            await sender.close()


async def _follow_folders(task: _Task, journal: Journal, publishing: Publishing, progress: Progress) -> None:
    logger.info("watching %s; Ctrl-C ends", ", ".join(map(str, task.paths)))
    async for source in _watch_together(task, journal) if task.together else watch(task.paths, task.reading):
        try:
            progress.expect(source, publishing)
            await publishing.publish(source)
        except (CaptureError, LocalizationError) as error:  # It only concerns this recording.
            logger.warning("%s: skipped: %s", source.name, error)


async def _watch_together(task: _Task, journal: Journal) -> AsyncIterator[Source]:
    watcher = SceneWatcher(task.paths, task.reading, journal, wait_s=task.wait_s)
    while True:
        scenes = watcher.look()
        while scene := await asyncio.to_thread(next, scenes, ()):
            for source in scene:
                yield source
        await asyncio.sleep(POLL_S)
