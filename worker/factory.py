"""Build the worker's components from its settings. `worker.service` starts and stops them."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

from heimdall.inference.model.session import SessionOptions
from heimdall.infra.rabbitmq.nodes import Rotation
from heimdall.infra.redis.client import connect
from heimdall.wire.urls import split_urls
from worker.amqp.connect import on_next_node
from worker.amqp.session import AmqpSession, open_session
from worker.amqp.topology import Topology, published_routes
from worker.batch.counting import JobCounter
from worker.batch.fallback.version_monitor import VersionMonitor
from worker.batch.intake import Intake
from worker.batch.pipeline import OnSettled, Pipeline
from worker.batch.plan import BatchPolicy, ComputeLimits
from worker.batch.settle import AnswerPolicy, Settler
from worker.config import Settings
from worker.feedback.feedback import Feedback
from worker.feedback.keeper import Keeper, KeepPolicy
from worker.feedback.receivers.health import ReceiverHealth
from worker.feedback.trial.evidence import EvidenceStore
from worker.feedback.trial.examiner import Examiner
from worker.feedback.trial.trials import Trials
from worker.jobs.claim_stores import ClaimStores
from worker.jobs.claims import Claims
from worker.rollout.completion.completer import Completer
from worker.rollout.load.loading import LoadOptions
from worker.rollout.load.model_cache import ModelCache, kept_view
from worker.rollout.load.proof import load_proven
from worker.rollout.load.version_source import VersionSource
from worker.rollout.registry.process import RegistryProcess
from worker.rollout.swap import Swapper
from worker.rollout.versions import Models
from worker.runtime.child import ChildLimits
from worker.store.cache import OutputCache
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore
from worker.store.recent import RecentIndex
from worker.store.shares import Shares
from worker.telemetry.metrics import Metrics
from worker.telemetry.performance import Performance

BATCHES_IN_FLIGHT: Final = 4
"""Maximum number of micro-batches in progress at once in each of the scheduler's two lanes.

One batch can compute features while one runs inference and two are being stored and acknowledged. The prefetch count
must cover all four.
"""


def build_store(settings: Settings, metrics: Metrics, on_change: Callable[[bool], None]) -> StoreConnection:
    """Build the connection to Redis.

    Args:
        on_change: called when the store goes up or down.
    """
    return StoreConnection(
        connect(settings.redis_url.get_secret_value(), settings.redis_timeout_s),
        hold=settings.redis_hold_s,
        failures=metrics.store_failures,
        on_change=on_change,
    )


def compute_limits(settings: Settings) -> ComputeLimits:
    """Build the batch size, memory and time limits for computation from the settings."""
    return ComputeLimits(
        settings.max_batch_size, settings.compute_bytes, settings.max_overlap, settings.canary_timeout_s
    )


def build_pipeline(  # noqa: PLR0913, PLR0917 - one argument per collaborator
    settings: Settings,
    models: Models,
    store: StoreConnection,
    settler: Settler,
    monitor: VersionMonitor,
    counter: JobCounter,
    on_settled: OnSettled,
) -> Pipeline:
    """Build the pipeline that runs micro-batches, with a cache of raw model outputs if enabled."""
    cache = OutputCache(store, settings.cache_ttl_s) if settings.cache_enabled else None
    return Pipeline(models, settler, monitor, counter, compute_limits(settings), cache=cache, on_settled=on_settled)


def build_feedback(  # noqa: PLR0913, PLR0917 - one argument per collaborator
    settings: Settings,
    models: Models,
    store: StoreConnection,
    monitor: VersionMonitor,
    metrics: Metrics,
    performance: Performance,
    under_load: Callable[[], bool],
    callers_wait: Callable[[], bool],
) -> Feedback:
    """Build the component that learns about versions and receivers from answered jobs, and saves such jobs."""
    evidence = EvidenceStore(store.commands, max(settings.result_ttl_s, settings.cache_ttl_s))
    trials = Trials(models, evidence, performance, monitor.begin_rollback)
    examiner = Examiner(models, evidence, trials, metrics, performance, compute_limits(settings), under_load)
    keep = KeepPolicy(settings.keep_to, settings.keep_share, settings.keep_bytes_per_day, settings.keep_memory_bytes)
    keeper = Keeper(keep, metrics) if settings.keep_to else None
    receivers = ReceiverHealth(metrics, callers_wait=callers_wait)
    return Feedback(settings.truth_users, examiner, receivers, keeper)


def build_swapper(
    settings: Settings,
    models: Models,
    metrics: Metrics,
    on_registry: Callable[[str | None], None],
    registry: RegistryProcess,
) -> Swapper:
    """Build the component that keeps the serving model versions in sync with the registry.

    Args:
        models: holds the serving versions.
        on_registry: called after each registry poll with who paused the fleet, or None if it is not paused.
    """
    cache = ModelCache(registry, settings.state_dir, settings.model_name)
    options = load_options(settings)
    completer = Completer(registry, cache.files, options.proof, options.require_golden)
    source = VersionSource(registry, cache, partial(load_proven, options=options), completer.complete)
    return Swapper(source, models, metrics, on_registry)


def build_registry(settings: Settings, *, keep_view: bool = False) -> RegistryProcess:
    """Build the client of the model registry.

    Args:
        keep_view: whether to save the last registry snapshot in the state directory, for reuse while it is current.
    """
    return RegistryProcess(
        settings.mlflow_tracking_uri.get_secret_value(),
        settings.model_name,
        look_s=settings.registry_timeout_s,
        download_s=settings.download_timeout_s,
        kept=kept_view(settings.state_dir, settings.model_name) if keep_view else None,
        model_bytes=settings.proof_memory_bytes,
    )


def build_settler(
    settings: Settings, store: StoreConnection, shares: Shares, recent: RecentIndex, counter: JobCounter
) -> Settler:
    """Build the component that stores outcomes, publishes replies and acknowledges jobs."""
    policy = AnswerPolicy(
        settings.instance,
        settings.model_name,
        settings.events_enabled,
        settings.stale_after_s,
        settings.max_outcome_bytes,
    )
    outcomes = OutcomeStore(store, settings.result_ttl_s)
    return Settler(outcomes, counter, policy, shares, recent)


def build_intake(settings: Settings, pipeline: Pipeline, metrics: Metrics) -> Intake:
    """Build the component that receives messages, fetches external datasets and forms micro-batches."""
    policy = BatchPolicy(settings.max_batch_size, settings.max_wait_ms / 1000, settings.eager, BATCHES_IN_FLIGHT)
    claims = Claims(
        ClaimStores.of(settings.claim_sources, settings.claim_immutable_sources),
        max_bytes=settings.claim_max_bytes,
        memory_bytes=settings.claim_memory_bytes,
        timeout_s=settings.claim_timeout_s,
        fewest_receivers=pipeline.fewest_receivers,
    )
    return Intake(claims, policy, pipeline.run, metrics, settings.max_body_bytes)


def topology_of(settings: Settings) -> Topology:
    """Build the description of the worker's exchanges, queues and publishing routes."""
    return Topology(
        queue=settings.queue,
        routing_key=settings.routing_key,
        queue_max_bytes=settings.queue_max_bytes,
        dead_max_bytes=settings.dead_max_bytes,
        declare=settings.declare_topology,
        published=published_routes(events_enabled=settings.events_enabled),
        events_durable=settings.events_durable,
    )


def session_opener(settings: Settings) -> Callable[[], Awaitable[AmqpSession]]:
    """Return a function that opens an AMQP session on any reachable broker node, or raises `Unavailable`."""
    on_node = partial(
        open_session,
        topology=topology_of(settings),
        prefetch_count=settings.prefetch_count,
        confirm_timeout=settings.confirm_timeout_s,
        name=settings.instance,
    )
    return partial(on_next_node, Rotation(split_urls(settings.amqp_url.get_secret_value())), on_node)


def load_options(settings: Settings) -> LoadOptions:
    """Build the options for validating, loading and running model versions."""
    return LoadOptions(
        settings.max_batch_size,
        settings.require_golden,
        SessionOptions(
            settings.providers, settings.intra_op_threads, settings.provider_fallback, settings.provider_options
        ),
        ChildLimits(settings.proof_timeout_s, settings.proof_memory_bytes),
        settings.state_dir,
    )
