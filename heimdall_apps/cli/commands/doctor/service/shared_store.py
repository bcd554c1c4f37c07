"""Check that the running workers of the job queue store their outcomes in the configured Redis database."""

from typing import Final

from heimdall.client.transport.control import open_fleet
from heimdall.errors import BrokerUnreachable, CaptureError
from heimdall_apps.cli.commands.doctor.service.answers import WORKERS
from heimdall_apps.cli.console.finding import Findings
from worker.config import Settings
from worker.factory import build_store
from worker.store.marker import agree_on_marker
from worker.telemetry.metrics import Metrics

_WHAT: Final = "Redis database"
_AS_OPERATOR: Final = "give --operator-url, with a user that may send commands to workers"


async def examine_shared_store(settings: Settings, operator_url: str | None) -> Findings:
    """Compare each worker's Redis marker with this configuration's.

    Yields:
        One finding, or none if no worker of the queue tells its marker. Other checks report a server that is down.
    """
    try:
        async with open_fleet(operator_url or settings.amqp_url.get_secret_value()) as fleet:
            replies = await fleet.roll_call(command="info")
    except (BrokerUnreachable, CaptureError) as error:
        if "ACCESS_REFUSED" in f"{error} {error.__cause__}":
            yield WORKERS.skipped(_WHAT, f"this user may not ask the workers: {_AS_OPERATOR}")
        return
    of_queue = {name: reply for name, reply in replies.items() if reply.queue == settings.queue}
    marked = {name: reply for name, reply in of_queue.items() if reply.redis_marker is not None}
    if not marked:
        if not all(reply.ok for reply in of_queue.values()):
            yield WORKERS.skipped(_WHAT, f"the workers refuse this user's commands: {_AS_OPERATOR}")
        return
    own = await _own_marker(settings, next(iter(marked.values())).command_id or "")
    if own is None:
        return
    if strays := sorted(name for name, reply in marked.items() if reply.redis_marker != own):
        yield WORKERS.wrong(
            _WHAT,
            f"{', '.join(strays)}: the Redis database differs from this one, so some results cannot be looked up here",
            f"give all workers of {settings.queue}, and their clients, the same HEIMDALL_REDIS_URL",
        )
    else:
        yield WORKERS.well(_WHAT, f"{len(marked)} of {len(of_queue)} workers have confirmed that they use this one")


async def _own_marker(settings: Settings, command_id: str) -> str | None:
    store = build_store(settings, Metrics(), lambda _: None)
    try:
        return await agree_on_marker(store.commands, command_id, settings.redis_timeout_s)
    finally:
        await store.close()
