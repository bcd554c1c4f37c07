"""Tests of a connection's stream."""

import asyncio

import pytest
from aiormq.exceptions import InvalidFrameError
from yarl import URL

from heimdall.infra.rabbitmq.frames import DELIVER, METHOD, frame
from heimdall.infra.rabbitmq.watched import _Stream


async def test_corrupt_frame_ends_the_connection_without_a_traceback(caplog):
    """The reader gets the reason, and its owner reports it."""

    async def serve(reader, writer):
        await reader.read(1)
        head, payload, _ = frame(METHOD, 1, DELIVER)
        writer.write(head + payload + b"\xff")
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1") as server:
        url, stream = URL(f"amqp://127.0.0.1:{server.sockets[0].getsockname()[1]}"), _Stream()
        reader, writer = await stream.create(url, ssl_context_provider=None)
        stream.reader.intercept(1, (DELIVER,), print)
        writer.write(b"x")
        with pytest.raises(InvalidFrameError, match="ends with 0xff"):
            await reader.read(1)
    assert (writer.is_closing(), caplog.records) == (True, [])
