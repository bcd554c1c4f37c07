"""The top level of a worker process: wire up the components, run their tasks, and shut them down in order."""

import asyncio
import signal
import time
from collections.abc import Coroutine, Iterable, Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any, Final

import pyproj  # noqa: F401 - the library imports it late; here it precedes the fork, so processes share it
import structlog

from heimdall.errors import HeimdallError
from heimdall.infra.rabbitmq.watched import CLOSE_TIMEOUT_S
from heimdall.infra.tasks import cancel_all
from worker.amqp.broker import Broker
from worker.amqp.session import AmqpSession
from worker.batch.answers import Answer
from worker.batch.counting import JobCounter
from worker.batch.fallback.fault_check import FaultCheck
from worker.batch.fallback.version_monitor import VersionMonitor
from worker.config import Settings
from worker.factory import (
    build_feedback,
    build_intake,
    build_pipeline,
    build_registry,
    build_settler,
    build_store,
    build_swapper,
    compute_limits,
    session_opener,
)
from worker.operate.control import Control, Identity
from worker.operate.health import DISCONNECTED, OBSTACLES, LoopBeat, Probes, Readiness
from worker.operate.http import HttpServer, Pages
from worker.operate.operations import Operations
from worker.operate.pages import FIGURES, SNAPSHOT, ServedModelPages, SharedPages
from worker.operate.relay import RollbackRelay
from worker.operate.stragglers import StragglerWatch
from worker.rollout.registry.training_metrics import TrainingMetrics
from worker.rollout.versions import Models, ModelVersion
from worker.runtime.child import giving_way
from worker.runtime.memory import return_memory_soon, tune_memory
from worker.store.fleet import FleetBoard
from worker.store.marker import agree_on_marker
from worker.store.recent import RecentIndex
from worker.store.shares import Shares
from worker.telemetry.logs import count_dropped_lines
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance
from worker.telemetry.sums import snapshot

log = structlog.get_logger(__name__)

RESERVE_S: Final = 5.0
"""Seconds of the shutdown grace period that are reserved for closing connections."""
_MEMORY_INTERVAL_S: Final = 5.0
_STALLED_SHARE: Final = 0.25
"""Fraction of the liveness timeout after which a worker without progress is not ready: a warning before the restart."""
_CANCEL_AGAIN_S: Final = 1.5 * CLOSE_TIMEOUT_S
"""Interval at which tasks that ignore cancellation are cancelled again.

A shorter interval could interrupt an AMQP session while it is closing.
"""


class Service:
    """One worker process, which consumes jobs from RabbitMQ and replies with their outcomes.

    Args:
        address: Unix socket for the HTTP server, if this process is one of several behind a shared front end. If None,
            the server listens on the configured host and port.
    """

    def __init__(self, settings: Settings, address: str | None = None) -> None:
        self._settings = settings
        self._address = address
        self._metrics = metrics = Metrics()
        self._performance = Performance()
        # Tuning runs a full garbage collection, so do it before the first job arrives.
        self._readiness = Readiness(before_first=tune_memory)
        self._models = Models(self._on_model_retired, self._on_models_changed)
        self._store = build_store(settings, metrics, self._on_redis_status)
        registry = build_registry(settings, keep_view=True)
        self._training_metrics = TrainingMetrics(registry)
        self._pages = ServedModelPages(self._models, self._performance, metrics, self._training_metrics.of)
        board = FleetBoard(self._store.commands, settings.model_name)
        self._shared_pages = SharedPages(self._pages, self._store, board, settings.routing_key)
        self._swapper = build_swapper(settings, self._models, metrics, self._readiness.on_registry, registry)
        self._relay = RollbackRelay(board, self._swapper, self._models, self._readiness)
        fault_check = FaultCheck(self._swapper.load_previous, compute_limits(settings))
        self._monitor = VersionMonitor(self._roll_back, fault_check.evidence, metrics)
        self._quotas = Shares(self._store, settings.publisher_share, settings.result_ttl_s)
        self._recent = RecentIndex(self._store)
        counter = JobCounter(metrics, self._performance)
        settler = build_settler(settings, self._store, self._quotas, self._recent, counter)
        self._feedback = build_feedback(
            settings,
            self._models,
            self._store,
            self._monitor,
            metrics,
            self._performance,
            self._is_under_load,
            self._callers_wait,
        )
        self._stragglers = StragglerWatch(
            self._store.commands, settings.model_name, settings.queue, lambda: self._broker.session
        )
        self._pipeline = build_pipeline(
            settings, self._models, self._store, settler, self._monitor, counter, self._on_settled
        )
        self._intake = build_intake(settings, self._pipeline, metrics)
        self._outbox, self._dead_letters = settler.outbox, settler.dead_letters
        self._broker = Broker(
            session_opener(settings),
            self._readiness.flow,
            self._intake.take,
            on_open=self._on_session_opened,
            listen=lambda session, channel: self._control.listen(session, channel),  # noqa: PLW0108 - created below
            prefetch_count=settings.prefetch_count,
        )
        self._operations = Operations(
            self._readiness,
            self._swapper,
            self._broker,
            self._intake,
            self._dead_letters,
            settings.reload_jitter_s,
            self._stalled_s,
        )
        self._control = Control(
            Identity(settings.instance, settings.model_name, settings.queue, settings.routing_key),
            settings.control_users,
            self._operations,
            self._models,
            metrics,
            self._figures,
            lambda: self._stragglers.slowness,
        )
        self._beat = LoopBeat(metrics.loop_lag)
        self._stopping = asyncio.Event()
        self._reloads: set[asyncio.Task[None]] = set()
        self._register_gauges()

    async def run(self) -> int:
        """Process jobs until SIGTERM or SIGINT arrives, then shut down gracefully.

        Returns:
            The exit code: 0 after a drain, 1 if a task of the worker itself failed.

        Raises:
            SettingRefused: the HTTP server cannot listen on its address.
        """
        http = await self._start_http()
        async with AsyncExitStack() as closing:  # Closes in reverse order, even if a component raises.
            closing.enter_context(giving_way(self._can_progress))
            closing.push_async_callback(self._intake.close)
            closing.callback(self._pipeline.close)
            for component in (
                self._monitor,
                self._control,
                self._store,
                self._quotas,
                self._recent,
                http,
                self._feedback,
                self._outbox,
                self._dead_letters,
            ):
                closing.push_async_callback(component.close)
            closing.push_async_callback(self._intake.cancel)
            failed = await self._serve(closing)
        log.info("service.stopped", failed=failed)
        return 1 if failed else 0

    def stop(self) -> None:
        """Begin a graceful shutdown. Further calls have no effect."""
        if not self._stopping.is_set():
            log.info("service.stopping", held=self._broker.held)
        self._stopping.set()

    async def _serve(self, closing: AsyncExitStack) -> bool:
        """Run the background tasks until a task fails or a requested shutdown has drained the jobs.

        The tasks are cancelled when `closing` exits.

        Returns:
            Whether a task failed.
        """
        self._handle_signals()
        tasks = {self._start_task(coroutine) for coroutine in self._background_loops()}
        stop = asyncio.ensure_future(self._stopping.wait())
        closing.push_async_callback(lambda: cancel_all({stop, *tasks, *self._reloads}, _CANCEL_AGAIN_S))
        closing.callback(self._swapper.close)
        await asyncio.wait({stop, *tasks}, return_when=asyncio.FIRST_COMPLETED)
        if not any(task.done() for task in tasks):
            await self._drain()
        return _log_failed_tasks(tasks)

    def _background_loops(self) -> list[Coroutine[Any, Any, None]]:
        return [
            self._beat.run(),
            self._store.watch(),
            self._recent.run(),
            self._watch_redis_memory(),
            self._shared_pages.run(),
            self._follow_registry(),
            self._training_metrics.run(),
            self._relay.exchange_notices(),
            self._relay.follow_registry(),
            self._intake.run(),
            self._feedback.examiner.run(),
            self._feedback.examiner.trials.run(),
            self._feedback.receivers.sampler.run(),
            self._broker.run(),
            self._stragglers.run(),
        ]

    @staticmethod
    def _start_task(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        return asyncio.create_task(coroutine, name=getattr(coroutine, "__qualname__", "task"))

    async def _follow_registry(self) -> None:
        await self._swapper.first(self._settings.registry_poll_s)
        await self._swapper.poll(self._settings.registry_poll_s)

    async def _watch_redis_memory(self) -> None:
        while True:
            self._metrics.up_redis_memory.set(await self._quotas.maintain())
            await asyncio.sleep(_MEMORY_INTERVAL_S)

    async def _drain(self) -> None:
        """Stop consuming and wait for the jobs in progress. If the grace period runs out, requeue the waiting jobs."""
        self._readiness.on_stopping()
        try:
            async with asyncio.timeout(max(0.0, self._settings.grace_s - RESERVE_S)):
                await self._operations.until_nothing_is_held()
                await self._outbox.drain()
        except TimeoutError:
            log.warning("drain.unfinished", waiting=self._intake.release(), batches=self._intake.in_flight)

    def _on_session_opened(self, session: AmqpSession) -> None:
        self._metrics.connects.inc()
        self._intake.drop_lost()
        self._outbox.use(session)
        self._dead_letters.use(session)

    def _on_settled(self, answers: Sequence[Answer], work_s: Sequence[float]) -> None:
        self._feedback.offer(answers)
        for seconds in work_s:
            self._stragglers.record(seconds)

    async def _roll_back(self, version: ModelVersion, reason: str) -> None:
        """Roll back a faulty version. If it is in production, pause consumption until it has been replaced."""
        rollout = self._models.current
        if rollout is not None and rollout.primary is version:
            self._readiness.on_production_failed()
        elif rollout is not None:
            self._feedback.examiner.trials.note_withdrawal(version, rollout.primary)
        await self._swapper.fail(version, reason)

    def _on_redis_status(self, up: bool) -> None:  # noqa: FBT001 - the only argument of a callback
        self._shared_pages.refresh()
        self._readiness.on_store(up)

    def _on_models_changed(self) -> None:
        """Update readiness, metrics and the shared model information after the serving versions have changed."""
        rollout = self._models.current
        assert rollout is not None
        self._shared_pages.refresh()
        self._training_metrics.refresh()
        if not self._swapper.at_fault:  # Otherwise only a canary or shadow was removed.
            self._readiness.on_serving()
        labels = [(version.record.name, version.label, version.record.alias) for version in rollout.versions]
        primary = rollout.primary
        canary = rollout.canary.label if rollout.canary else None
        self._performance.serve(primary.label, [version.label for version in rollout.versions], canary)
        self._metrics.running_on(primary.model.session.providers, len(primary.missing_providers))
        self._metrics.serving(labels, primary.model.contract.card.get("accuracy_m"))

    def _on_model_retired(self, version: ModelVersion) -> None:
        self._monitor.forget(version)
        return_memory_soon()
        rollout = self._models.current
        if rollout is None or version.label not in {serving.label for serving in rollout.versions}:
            log.info("model.retired", name=version.record.name, version=version.label)
            self._metrics.retire(version.label)
            self._performance.retire(version.label)

    async def _figures(self, command_id: str) -> dict[str, Any]:
        """Return the fields that only the reply to `info` has."""
        marker, _ = await asyncio.gather(
            agree_on_marker(self._store.commands, command_id), self._feedback.examiner.trials.catch_up()
        )
        return {
            "figures": self._performance.all_figures(),
            "receivers": self._feedback.receivers.figures(),
            "redis_marker": marker,
        }

    def _is_under_load(self) -> bool:
        return self._intake.waiting > 0

    def _callers_wait(self) -> bool:
        return self._intake.has_callers

    def _can_progress(self) -> bool:
        """Return whether the worker has jobs in progress and everything that it needs to finish them."""
        return self._readiness.can_compute and self._broker.connected and self._broker.held > 0

    def _last_errors(self) -> dict[str, str]:
        """Return the last error messages from model loading, Redis and RabbitMQ.

        Each message is keyed by the text that the readiness probe shows for that problem, such as "no valid model".
        """
        return {
            OBSTACLES["model"]: self._swapper.trouble,
            OBSTACLES["store"]: self._store.trouble,
            DISCONNECTED: self._broker.trouble,
        }

    def _register_gauges(self) -> None:
        metrics = self._metrics
        count_dropped_lines(metrics.log_dropped.inc)
        metrics.worker.labels(self._settings.instance).set(1)
        metrics.assignment.labels(self._settings.model_name, self._settings.queue).set(1)
        metrics.process_up.labels(self._settings.instance).set(1)
        metrics.store_up.set_function(lambda: float(self._store.up))
        metrics.result_lifetime.set_function(self._quotas.lifetimes.shortest_s)
        metrics.result_ttl.set(self._settings.result_ttl_s)
        metrics.in_flight.set_function(lambda: self._broker.held)
        metrics.up_active.set_function(lambda: self._broker.held)
        metrics.up_loaded.set_function(lambda: float("model" not in self._readiness.flow.reasons))
        metrics.stalled.set_function(lambda: float(self._stalled_s() > 0))
        metrics.slow.set_function(lambda: float(self._stragglers.slowness is not None))
        metrics.unconfirmed.set_function(lambda: self._outbox.unconfirmed)
        metrics.consuming.set_function(lambda: float(self._operations.consumers > 0))

    def _handle_signals(self) -> None:
        loop = asyncio.get_running_loop()
        for signal_number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(signal_number, self.stop)
        loop.add_signal_handler(signal.SIGHUP, self._reload_on_signal)

    def _reload_on_signal(self) -> None:
        async def reload() -> None:
            with suppress(HeimdallError):  # Logged by the swapper.
                await self._operations.reload(None)

        task = asyncio.create_task(reload())
        self._reloads.add(task)
        task.add_done_callback(self._reloads.discard)

    def _progress_at(self) -> float:
        """Return the monotonic time at which a job last made progress or an outage last ended."""
        return max(self._intake.progress_at(self._pipeline.steps), self._readiness.cleared_at)

    def _stalled_s(self) -> float:
        """Return for how long the held jobs have made no progress, or 0 if that is not yet unusual.

        A missing model, Redis or broker is reported as such, and not as a stall.
        """
        idle_s = time.monotonic() - self._progress_at()
        return idle_s if self._can_progress() and idle_s > _STALLED_SHARE * self._settings.live_timeout_s else 0.0

    def _probes(self) -> Probes:
        return Probes(
            loop_beat_at=lambda: self._beat.beat_at,
            progress_at=self._progress_at,
            busy=self._can_progress,
            obstacles=self._operations.obstacles,
            troubles=self._last_errors,
            started=lambda: self._readiness.started,
            live_timeout_s=self._settings.live_timeout_s,
        )

    async def _start_http(self) -> HttpServer:
        settings = self._settings
        probes = self._probes()
        endpoints = self._pages.by_path()
        if self._address is None:
            server = HttpServer(self._metrics, probes, endpoints)
            await server.start(settings.http_host, settings.http_port)
        else:
            internal_endpoints: Pages = {
                SNAPSHOT: lambda: snapshot(self._metrics.registry),
                FIGURES: self._performance.document,
            }
            server = HttpServer(self._metrics, probes, endpoints | internal_endpoints)
            await server.start_privately(self._address)
        return server


def _log_failed_tasks(tasks: Iterable[asyncio.Task[None]]) -> bool:
    """Log each background task that has ended, and return whether any has.

    The tasks are meant to run for ever, so ending is always a failure.
    """
    ended = [task for task in tasks if task.done()]
    for task in ended:
        error = asyncio.CancelledError("by a library") if task.cancelled() else task.exception()
        log.critical("service.task_failed", task=task.get_name(), exc_info=error)
    return bool(ended)
