"""Make the workers serve the version that has the alias `production`, and print the first worker's reply."""

import asyncio
import json
import os
import uuid

import aio_pika


async def main() -> None:
    """Publish the command, as a user that is in the workers' `HEIMDALL_CONTROL_USERS`."""
    url = os.environ["HEIMDALL_AMQP_URL"]
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        replies = await channel.declare_queue(exclusive=True)
        reload = {"command": "reload", "command_id": uuid.uuid4().hex}
        command = aio_pika.Message(
            json.dumps(reload).encode(),
            user_id=connection.url.user,
            reply_to=replies.name,
        )
        exchange = await channel.get_exchange("heimdall.control")
        await exchange.publish(command, "worker.all")
        async with replies.iterator() as messages:
            print((await anext(messages)).body.decode())


asyncio.run(main())
