"""Check for a resource alarm of RabbitMQ, which would make every later check that publishes hang."""

import asyncio

from aio_pika.abc import AbstractConnection
from aiormq.exceptions import AMQPError

from heimdall.infra.rabbitmq.alarm import ALARM_CURE, AlarmWatch, ResourceAlarm
from heimdall_apps.cli.console.finding import Finding, Part


async def examine_alarm(part: Part, connection: AbstractConnection, timeout_s: float) -> Finding | None:
    """Publish a message that reaches no queue. Return a finding if the broker then blocks the connection."""
    try:
        async with asyncio.timeout(timeout_s):
            await AlarmWatch(connection).unless_blocked(_publish_to_nobody(connection))
    except ResourceAlarm as alarm:
        return part.wrong("resource alarm", str(alarm), ALARM_CURE)
    except AMQPError, OSError:  # A missing permission or a silent broker is for other checks to report.
        return None
    return None


async def _publish_to_nobody(connection: AbstractConnection) -> None:
    async with connection.channel() as channel:
        await (await channel.get_underlay_channel()).basic_publish(b"", exchange="", routing_key="")
