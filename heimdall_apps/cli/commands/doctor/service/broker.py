"""Check RabbitMQ's connection, version, exchanges, queues and permissions, and look for duplicate worker names."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Any, Final

from aiormq.exceptions import (
    AMQPError,
    ChannelAccessRefused,
    ChannelLockedResource,
    ChannelNotFoundEntity,
    ChannelPreconditionFailed,
)

from heimdall.client.transport.control import ROLL_CALL_S, open_fleet
from heimdall.errors import BrokerUnreachable, CaptureError, reason_of
from heimdall.infra.connection_advice import message_and_advice
from heimdall.infra.rabbitmq.connect import is_lost
from heimdall.infra.rabbitmq.watched import WatchedConnection
from heimdall.wire.job import EXCHANGE
from heimdall_apps.cli.commands.doctor import passwords
from heimdall_apps.cli.commands.doctor.alarm import examine_alarm
from heimdall_apps.cli.commands.doctor.client import examine_nodes
from heimdall_apps.cli.commands.doctor.round_trip import examine_broker_round_trip
from heimdall_apps.cli.commands.doctor.service.answers import examine_answers
from heimdall_apps.cli.commands.doctor.service.host import older
from heimdall_apps.cli.commands.doctor.service.limits import examine_limits
from heimdall_apps.cli.commands.doctor.service.members import examine_members
from heimdall_apps.cli.console.finding import Finding, Findings, Part, State
from heimdall_apps.stack.broker_release import missing_priorities, version_of
from worker.amqp.connect import STEP_TIMEOUT_S, connect_to_any
from worker.amqp.topology import (
    BINDING,
    DEAD,
    Act,
    Route,
    Topology,
    TopologyStep,
    check_exchange,
    check_queue,
    prove_may_consume,
    prove_may_declare,
    prove_may_publish,
)
from worker.config import Settings
from worker.factory import topology_of
from worker.operate.control import bind_control_queue
from worker.runtime.errors import Unavailable

BROKER: Final = Part("RabbitMQ")
_RELEASE: Final = "3.10"
_SMALLER_MESSAGES: Final = "4"
_MESSAGE_BYTES: Final = 16 * 1024 * 1024
_GRANT: Final = "grant this user the permissions of `worker`, as listed in docs/security.md"
_MISSING: Final = "import deploy/rabbitmq/definitions.json without its users, or set HEIMDALL_DECLARE_TOPOLOGY=true"
_OTHERWISE: Final = (
    "it already exists with other properties: delete it when it is empty, or keep it by setting "
    "HEIMDALL_DECLARE_TOPOLOGY=false"
)
_REMEDIES: Final[tuple[tuple[type[AMQPError], str], ...]] = (
    (ChannelAccessRefused, _GRANT),
    (ChannelNotFoundEntity, _MISSING),
    (ChannelPreconditionFailed, _OTHERWISE),
    (ChannelLockedResource, "another connection uses it exclusively: close that connection"),
)
NAME: Final = Part("name")
_SAME_NAME: Final = "another worker of this name"


async def examine_broker(settings: Settings, management_url: str | None = None) -> Findings:
    """Check that RabbitMQ meets a worker's needs. The checks create only a temporary queue and a test job.

    Yields:
        The result of each check.
    """
    url = settings.amqp_url.get_secret_value()
    try:
        connection = await connect_to_any(url, f"heimdall doctor {settings.instance}")
    except Unavailable as error:
        found, advice = message_and_advice(error, encrypted=url.startswith("amqps"))
        yield BROKER.wrong(
            "connection", found, f"{advice} (see HEIMDALL_AMQP_URL)" if advice else _connection_remedy(found)
        )
        yield BROKER.skipped("exchanges, queues and rights", "no connection")
        return
    try:
        yield _release(connection, settings)
        yield await examine_broker_round_trip(BROKER, connection, STEP_TIMEOUT_S)
        if alarm := await examine_alarm(BROKER, connection, STEP_TIMEOUT_S):
            yield alarm
            yield BROKER.skipped("exchanges, queues and rights", "nothing can be published")
            return
        async for finding in _permissions(connection, topology_of(settings), settings.instance):
            yield finding
        if answers := await examine_answers(connection, settings.queue):
            yield answers
    finally:
        await connection.close()
    for finding in passwords.of_broker(BROKER, url):
        yield finding
    async for finding in examine_nodes(url, STEP_TIMEOUT_S):
        yield finding
    async for finding in examine_members(url, settings.queue, management_url):
        yield finding
    async for finding in examine_limits(url, settings):
        yield finding


async def _permissions(connection: WatchedConnection, topology: Topology, instance: str) -> Findings:
    # Before the first worker, nothing exists. Once its queues do, whatever is missing has been deleted.
    first_start = topology.declare and not (
        await _exists(connection, "queue", DEAD) and await _exists(connection, "queue", topology.queue)
    )
    jobs = TopologyStep(f"exchange {EXCHANGE}", partial(check_exchange, EXCHANGE))
    for step in topology.steps() if topology.declare else [jobs, *topology.steps()]:
        kind, _, name = step.what.partition(" ")
        if kind == BINDING:  # AMQP cannot query bindings. `doctor --client` detects a missing binding.
            continue
        if topology.declare and not await _exists(connection, kind, name):
            yield await _undeclared(connection, kind, name, first_start=first_start)
        else:  # Declaring what exists only compares its properties.
            act = partial(_on_own_channel, connection, step.act)
            yield await _tried(step.what, act, declares=topology.declare, may_differ=step.may_differ)
    uses: dict[str, Callable[[], Awaitable[None]]] = {
        f"publish to {_named(route)}": partial(prove_may_publish, connection, route, STEP_TIMEOUT_S)
        for route in topology.published
    }
    uses[f"consume {topology.queue}"] = partial(prove_may_consume, connection, topology.queue, STEP_TIMEOUT_S)
    uses["hear commands"] = partial(_on_own_channel, connection, partial(bind_control_queue, instance=instance))
    for what, use in uses.items():
        yield await _tried(what, partial(_unless_missing, use) if first_start else use)


async def _on_own_channel(connection: WatchedConnection, act: Act) -> None:
    """Run `act` on a new channel, because the broker closes a channel when it rejects a request."""
    async with connection.channel(publisher_confirms=False) as channel:
        await act(channel)


async def _exists(connection: WatchedConnection, kind: str, name: str) -> bool:
    """Return whether an exchange or queue exists. Any broker error counts as False."""
    try:
        await _on_own_channel(connection, partial(check_queue if kind == "queue" else check_exchange, name))
    except Exception as error:
        if not is_lost(error):
            raise
        return False
    return True


async def _undeclared(connection: WatchedConnection, kind: str, name: str, *, first_start: bool) -> Finding:
    what = f"{kind} {name}"
    allowed = await _tried(what, partial(_on_own_channel, connection, partial(prove_may_declare, kind, name)))
    if allowed.state is State.WRONG:
        return allowed
    if first_start:
        return BROKER.well(what, "it does not exist yet; the worker will declare it")
    return BROKER.wrong(what, "it has been deleted", "start a worker, which declares it again")


async def _unless_missing(use: Callable[[], Awaitable[None]]) -> None:
    """Run a permission check, ignoring the error that the queue or exchange does not exist yet.

    The broker checks permissions first, so "not found" means that access was granted.
    """
    with suppress(ChannelNotFoundEntity):
        await use()


async def _tried(
    what: str, act: Callable[[], Awaitable[object]], *, declares: bool = True, may_differ: bool = False
) -> Finding:
    try:
        await act()
    except ChannelAccessRefused as error:
        if declares:
            return BROKER.wrong(what, str(error), _GRANT)
        return BROKER.note(what, f"unknown, because this user lacks the permission to check it: {error}")
    except Exception as error:
        if not is_lost(error):
            raise
        if may_differ and isinstance(error, ChannelPreconditionFailed):
            return BROKER.note(what, f"it exists with other properties, and is used as it is: {error}")
        remedy = next(
            (remedy for kind, remedy in _REMEDIES if isinstance(error, kind)), "check the broker and the network"
        )
        return BROKER.wrong(what, reason_of(error), remedy)
    return BROKER.well(what)


def _release(connection: WatchedConnection, settings: Settings) -> Finding:
    transport: Any = connection.transport
    version = version_of(connection)
    found = f"RabbitMQ {version}, maximum frame size {transport.connection.connection_tune.frame_max} bytes"
    if older(version, _RELEASE):
        return BROKER.wrong("connection", found, f"RabbitMQ {_RELEASE} or later is needed")
    if not older(version, _SMALLER_MESSAGES) and settings.max_body_bytes > _MESSAGE_BYTES:
        return BROKER.note(
            "connection",
            f"{found}; this version limits messages to {_MESSAGE_BYTES} bytes by default",
            f"raise RabbitMQ's max_message_size to {settings.max_body_bytes}, or lower HEIMDALL_MAX_BODY_BYTES",
        )
    missing = missing_priorities(version)
    return BROKER.well("connection", f"{found}; {missing}" if missing else found)


def _named(route: Route) -> str:
    return route.exchange or "the reply queues (the default exchange)"


def _connection_remedy(message: str) -> str:
    if "ACCESS_REFUSED" in message:
        return "correct the user name and the password in HEIMDALL_AMQP_URL, or create that user"
    if "connection limit" in message:
        return "close unused connections, or raise the limit (`rabbitmqctl list_vhost_limits`)"
    if "NOT_ALLOWED" in message:
        return "correct the virtual host (the path) in HEIMDALL_AMQP_URL, or create it and give this user access"
    return "check that RabbitMQ is running, and check the host and the port in HEIMDALL_AMQP_URL"


async def examine_name(settings: Settings, operator_url: str | None, *, named: bool) -> Findings:
    """Check whether another running worker already uses this worker's name, by sending a ping to that name.

    Args:
        operator_url: broker URL with credentials that may command workers. Defaults to the worker's own URL.
        named: whether the name was configured, rather than generated from the host name and process ID.

    Yields:
        The finding.
    """
    if not named:
        yield NAME.well(_SAME_NAME, f"each process generates a unique name (here: {settings.instance})")
        return
    url = operator_url or settings.amqp_url.get_secret_value()
    try:
        async with open_fleet(url) as fleet:
            question = await fleet.ask("ping", f"worker.{settings.instance}")
            if question is not None:
                await question.until(lambda _: False, 2 * ROLL_CALL_S)
    except (BrokerUnreachable, CaptureError) as error:
        remedy = "give --operator-url, with a user that may send commands to workers"
        yield NAME.note(_SAME_NAME, f"{settings.instance}: not checked ({error})", remedy)
        return
    yield _judged(settings.instance, {} if question is None else question.counts)


def _judged(instance: str, counts: Mapping[str, int]) -> Finding:
    answers = counts.get(instance, 0)
    if answers > 1:
        remedy = "give each worker its own HEIMDALL_INSTANCE, or unset it"
        return NAME.wrong(_SAME_NAME, f"{answers} workers have the name {instance}", remedy)
    if answers == 1:
        remedy = (
            "if the running worker is the one that you are checking, no action is needed; otherwise, give each worker "
            "its own HEIMDALL_INSTANCE"
        )
        return NAME.note(_SAME_NAME, f"a worker named {instance} is already running", remedy)
    return NAME.well(_SAME_NAME, f"no running worker has the name {instance}")
