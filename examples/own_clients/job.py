"""Send a SigMF recording with aio-pika, and print the reply."""

import asyncio
import os
import uuid
from pathlib import Path

import aio_pika


async def main() -> None:
    """Publish the example recording, and wait for its reply."""
    url = os.environ["HEIMDALL_AMQP_URL"]
    async with await aio_pika.connect(url) as connection:
        channel = await connection.channel()
        replies = await channel.declare_queue(exclusive=True)
        job = aio_pika.Message(
            Path("examples/scene.sigmf-data").read_bytes(),
            headers={"sigmf": Path("examples/scene.sigmf-meta").read_text()},
            content_type="application/octet-stream",
            message_id=uuid.uuid4().hex,
            reply_to=replies.name,
        )
        exchange = await channel.get_exchange("heimdall.iq")
        await exchange.publish(job, "localize")
        async with replies.iterator(no_ack=True) as messages:
            print((await anext(messages)).body.decode())


asyncio.run(main())
