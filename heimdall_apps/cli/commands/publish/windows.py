"""Split recordings into windows, and publish each window once, at the model's sample rate."""

import asyncio
import hashlib
import logging
import math
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, cast

from heimdall.client.asynchronous import HeimdallClient
from heimdall.client.options import JobOptions, PublishOptions
from heimdall.client.steps.pipeline import before_transport
from heimdall.client.steps.prepare import job_of
from heimdall.client.steps.resample import wanted_rate
from heimdall.client.transport.publisher import Sender
from heimdall.errors import BrokerUnreachable, LocalizationError, LocalizationTimeout, PublishRefused
from heimdall.inputs.files.alignment import Aligned
from heimdall.inputs.files.annotations import marked_in
from heimdall.inputs.files.folders import identity, session_of, slug
from heimdall.inputs.files.formats import Source, is_growing
from heimdall.inputs.files.notes import NotChosen, Reduced, log_notes
from heimdall.inputs.files.reading import ReadOptions
from heimdall.inputs.files.reduction import read_best
from heimdall.inputs.files.windows import Stretch, Windows
from heimdall.inputs.job.capture import Capture, with_time_sigma
from heimdall.inputs.job.iq import CF32_BYTES
from heimdall.inputs.watching.journal import Journal
from heimdall.wire.job import ROUTING_KEY
from heimdall.wire.problems import QUIET_CHANNEL, ErrorCode
from heimdall.wire.time import NANOSECONDS

logger = logging.getLogger(__name__)

LARGEST_TRIAL_BYTES: Final = 1024 * 1024
"""Maximum size of the trial job that is sent to discover the model's sample rate.

The trial job holds a recording's first window, truncated to this size if necessary.
"""
ASK_AGAIN_S: Final = 60.0
"""Seconds to wait after a timeout before asking the workers for the model's sample rate again.

Without this pause, every recording would be delayed by the same timeout.
"""
TRIAL_SESSION: Final = "heimdall-publish-trial"
"""The session id of the truncated jobs that are sent only to discover the model's sample rate.

A separate id keeps their fixes out of the recording's own session.
"""
GROWING_WINDOW_S: Final = 1.0
"""Default window length for a recording that is still being written. Digital RF files usually have this length."""
_SINGLE_JOB_ERRORS: Final = frozenset(
    {ErrorCode.INTERNAL, ErrorCode.CRASHES_WORKER, ErrorCode.EXPIRED, ErrorCode.INFERENCE_FAILED}
)
"""Errors that affect only one job. If the first window fails with one of these, publishing continues."""


@dataclass(frozen=True, slots=True)
class Confirmed:
    """A window of a recording, or an emission within it, that the broker has confirmed.

    A window that was split into emissions has no `job_id`, because each emission is a separate job.
    """

    source: str
    session_id: str | None
    job_id: str | None
    stretch: Stretch
    is_window: bool = True


@dataclass(frozen=True, slots=True, kw_only=True)
class RecordingOptions:
    """Options for publishing recordings.

    Attributes:
        options: the options of each job. `session_id` defaults to the recording's name.
        resample: the sample rate to publish at, in hertz. If None, the recording is resampled only if the model
            requires it.
        ask_s: seconds to wait for a worker's reply to the first window, which reveals the model's rate. 0 skips this.
        compact: whether to send 16-bit integers.
        time_sigma_ns: the clock uncertainty of receivers that specify none.
        realtime: whether to publish no faster than real time.
        limit_bytes: the size to which a recording without windows is reduced, as `load` does, or None for no limit.
        all_transmitters: whether to publish each emission in a window as a separate job, without a session.
        min_snr_db: with `all_transmitters`, the SNR below which emissions are skipped.
    """

    windows: Windows
    options: PublishOptions
    resample: float | None = None
    ask_s: float = 0.0
    compact: bool = False
    time_sigma_ns: float | None = None
    realtime: bool = False
    limit_bytes: int | None = None
    all_transmitters: bool = False
    min_snr_db: float | None = None
    routing_key: str = ROUTING_KEY


class Publishing:
    """Publishes recordings through a client.

    Args:
        confirmed: called with each confirmed window.
    """

    def __init__(
        self,
        client: HeimdallClient,
        sender: Sender,
        how: RecordingOptions,
        journal: Journal,
        confirmed: Callable[[Confirmed], None],
    ) -> None:
        self._client = client
        self._sender = sender
        self._how = how
        self._journal = journal
        self._confirmed = confirmed
        self._accepted: dict[float, float] = {}
        """Maps a recording's sample rate to the rate that the workers require."""
        self._next_query_at = 0.0
        self._under_way: set[tuple[str, int]] = set()
        """The recording windows that have been submitted for publishing, but not yet confirmed by the broker."""

    def todo(self, source: Source) -> list[Stretch]:
        """Return the windows of a recording that have not been published yet."""
        key = self._key(source)
        if is_growing(source):
            self._renumber(source, key)
        stretches, under_way = self._stretches(source), self._under_way
        return [
            stretch
            for stretch in stretches
            if not self._journal.holds(key, stretch.index) and (key, stretch.index) not in under_way
        ]

    def _renumber(self, source: Source, key: str) -> None:
        """Migrate the journal entries of release 0.3.0, which numbered windows from the start of each capture."""
        journal, windows = self._journal, self._how.windows
        hop_ns = (windows.hop_s or windows.window_s or math.inf) * NANOSECONDS
        names = [f"{source.title}.{source.index}"]
        if not source.index:
            names.append(source.title)
        for old in (self._key(replace(source, name=name)) for name in names):
            if not (source.start_ns and journal.holds(old, 0)) or journal.holds(f"renumbered-{old}", 0):
                continue
            for stretch in self._stretches(source):
                # Between two old windows, both must be there. What was recorded later cannot have been published.
                number = round(stretch.start_ns / hop_ns, 3)
                is_held = journal.holds(old, math.floor(number)) and journal.holds(old, math.ceil(number))
                if is_held and source.start_ns + stretch.start_ns < journal.written_ns:
                    journal.add(key, stretch.index)
            journal.add(f"renumbered-{old}", 0)

    def _stretches(self, source: Source) -> Iterator[Stretch]:
        windows = self._how.windows
        if not is_growing(source):
            return windows.stretches(source.duration_s)
        windows = windows if windows.window_s else Windows(GROWING_WINDOW_S)
        return windows.on_the_clock(source.start_ns or 0, source.duration_s)

    async def publish(self, source: Source) -> None:
        """Publish the remaining windows of a recording. Returns once all are submitted; some may be unconfirmed.

        Raises:
            CaptureError: it cannot be read or sent.
            LocalizationError: a worker refused the first window for a reason that applies to all.
            PublishRefused, BrokerUnreachable: see `Sender.submit`.
        """
        todo = self.todo(source)
        if not todo:
            return
        rate = self._how.resample or await self._rate(source, todo[0])
        key, began = self._key(source), time.monotonic()
        for stretch in todo:
            if self._journal.holds(key, stretch.index):  # The first window, already published as the trial.
                continue
            if self._how.realtime:
                due = began + (stretch.start_ns - todo[0].start_ns) / NANOSECONDS + (stretch.duration_s or 0.0)
                await asyncio.sleep(max(0.0, due - time.monotonic()))
            submit = self._submit_emissions if self._how.all_transmitters else self._submit
            await submit(source, key, stretch, rate)

    async def _submit(self, source: Source, key: str, stretch: Stretch, rate: float) -> None:
        capture = await asyncio.to_thread(self._read, source, stretch, rate)
        job_id = self._job_id(source, key, stretch, rate)
        job = await self._client.prepared(capture, job_id, {**self._how.options, "session_id": self._session(source)})
        self._under_way.add((key, stretch.index))
        await self._sender.submit(job, partial(self._on_confirm, source, key, stretch, job_id))

    async def _submit_emissions(self, source: Source, key: str, stretch: Stretch, rate: float) -> None:
        """Publish each emission in a window as a job, and record the window once all of them are confirmed."""
        from heimdall.client.band.jobs import EmissionJobs  # noqa: PLC0415 - other commands start sooner without scipy

        how = self._how
        capture = with_time_sigma(source.read(stretch, rate, streamed=True), how.time_sigma_ns)
        stated: JobOptions = {
            "job_id": self._job_id(source, key, stretch, rate),
            "session_id": how.options.get("session_id"),
            "report": how.options.get("report"),
        }
        emissions = EmissionJobs(capture, stated, how.min_snr_db)
        pieces = emissions.pieces()
        while (jobs := await asyncio.to_thread(lambda: next(pieces, None))) is not None:
            for emission, narrow, *_ in jobs:
                span = Stretch(
                    stretch.index, stretch.start_ns + round(emission.start_s * NANOSECONDS), emission.duration_s
                )
                confirmed = Confirmed(source.name, None, emission.job_id, span, is_window=False)
                job = await self._client.prepared(narrow, emission.job_id, how.options)
                await self._sender.submit(job, partial(self._confirmed, confirmed))
        log_notes(logger, emissions.notes)
        await self._sender.drain()
        self._journal.add(key, stretch.index)
        self._confirmed(Confirmed(source.name, None, None, stretch))

    async def _rate(self, source: Source, first: Stretch) -> float:
        """Return the sample rate that the workers require, or the recording's own rate if that is unknown."""
        recorded = source.sample_rate
        if self._how.ask_s and recorded not in self._accepted and time.monotonic() >= self._next_query_at:
            wanted = await self._ask(source, first)
            if wanted is not None:
                self._accepted[recorded] = wanted
                if wanted != recorded:
                    logger.info(
                        "%s: resampling to %.12g S/s, which the model needs (the recording has %.12g)",
                        source.name,
                        wanted,
                        recorded,
                    )
        return self._accepted.get(recorded, recorded)

    async def _ask(self, source: Source, first: Stretch) -> float | None:
        """Send the first window as a trial job, and return the sample rate that the worker accepts, or None.

        A large window is truncated for the trial.
        """
        capture = await asyncio.to_thread(self._read, source, first, source.sample_rate)
        key, options = self._key(source), self._how.options
        job_id, session = self._job_id(source, key, first, source.sample_rate), self._session(source)
        store = options.get("store")
        # Otherwise the later claim would be other input under the same job id.
        inline = LARGEST_TRIAL_BYTES if store is None else min(LARGEST_TRIAL_BYTES, store.above_bytes)
        is_whole = len(capture.body()) <= inline
        if not is_whole:
            capture, job_id, session = _beginning(capture), f"{job_id}.trial", TRIAL_SESSION
        try:
            await self._client.request(
                capture,
                job_id=job_id,
                session_id=session,
                confidence=options.get("confidence"),
                truth=options.get("truth") if is_whole else None,  # Otherwise the window would count twice.
                within=options.get("within"),
                context=options.get("context") if is_whole else None,
                priority=options.get("priority") or "normal",
                timeout=self._how.ask_s,
                expire=False,  # The job may wait for the first worker to start and must not expire.
            )
        except LocalizationTimeout:
            fallback = f"publishing at the recording's own sample rate, {source.sample_rate:.12g} S/s"
            logger.info("%s: no reply from a worker within %g s; %s", source.name, self._how.ask_s, fallback)
            self._next_query_at = time.monotonic() + ASK_AGAIN_S
            return None
        except (PublishRefused, BrokerUnreachable) as error:  # The sender handles both by waiting.
            logger.info("%s: cannot ask a worker for its sample rate: %s", source.name, error)
            return None
        except LocalizationError as error:
            return self._refused(source, error)
        if is_whole:
            self._on_confirm(source, key, first, job_id)
        return source.sample_rate

    def _refused(self, source: Source, error: LocalizationError) -> float | None:
        if (rate := wanted_rate(error)) is not None:
            return rate
        if error.reason in QUIET_CHANNEL:  # Silence is normal, and the worker has accepted the rate.
            return source.sample_rate
        if error.code not in _SINGLE_JOB_ERRORS:
            raise error
        logger.warning("%s: the first window failed: %s", source.name, error)
        return None

    def _on_confirm(self, source: Source, key: str, stretch: Stretch, job_id: str) -> None:
        self._journal.add(key, stretch.index)
        self._under_way.discard((key, stretch.index))
        self._confirmed(Confirmed(source.name, self._session(source), job_id, stretch))

    def _session(self, source: Source) -> str:
        return self._how.options.get("session_id") or session_of(source.name)

    def _read(self, source: Source, stretch: Stretch, rate: float) -> Capture:
        how = self._how
        is_whole = stretch.duration_s is None
        marked = marked_in(source) if is_whole else None
        if marked or (is_whole and how.limit_bytes is not None and isinstance(source, Aligned)):
            reading = ReadOptions(
                resample=None if rate == source.sample_rate else rate, time_sigma_ns=how.time_sigma_ns
            )
            loaded = read_best(source, reading, how.limit_bytes, marked)
            log_notes(logger, (note for note in loaded.classified_notes if isinstance(note, Reduced | NotChosen)))
            capture = loaded.capture
        else:
            capture = source.read(stretch, rate)
        options = {"report": how.options.get("report")}
        (request,) = before_transport([with_time_sigma(capture, how.time_sigma_ns)], options, ci16=how.compact)
        return cast(Capture, job_of(request.transmission))

    def _key(self, source: Source) -> str:
        """Return a journal key, stable across runs, that identifies a recording's content and windowing."""
        windows = self._how.windows
        cut = f"{identity(source.files)} {source.name} {windows.window_s} {windows.hop_s}"
        if self._how.routing_key != ROUTING_KEY:  # For another model, the same window is another job.
            cut += f" {self._how.routing_key}"
        return hashlib.sha256(cut.encode()).hexdigest()[:16]

    def _job_id(self, source: Source, key: str, stretch: Stretch, rate: float) -> str:
        """Return a deterministic job id for a window, so that publishing it twice in a run is idempotent.

        Journals must stay valid across releases, so never change the text that is hashed here or in `_key`.
        """
        hashed_text = f"{self._journal.run} {key} {rate!r} {self._how.compact} {self._how.time_sigma_ns}"
        return f"{slug(source.name)}-{hashlib.sha256(hashed_text.encode()).hexdigest()[:12]}-{stretch.index:06d}"


def _beginning(capture: Capture) -> Capture:
    count = max(1, LARGEST_TRIAL_BYTES // (CF32_BYTES * capture.num_channels))
    return replace(capture, samples=capture.array()[:, :count], datatype="cf32_le", channels=None, windows=())
