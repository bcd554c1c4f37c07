"""Tests against imitations of managed Redis services, which refuse some of what Redis itself accepts."""

import asyncio
from contextlib import asynccontextmanager, closing, suppress

import pytest
from redis.crc import key_slot
from yarl import URL

from heimdall.infra.redis.client import connect
from heimdall_apps.cli.commands.doctor.service.store import examine_store
from heimdall_apps.cli.console.finding import State
from worker.config import Settings

CROSSSLOT = "CROSSSLOT Keys in request don't hash to the same slot"


async def read_command(reader):
    """Read a command's words from a client."""
    words = []
    for _ in range(int((await reader.readuntil())[1:])):
        length = int((await reader.readuntil())[1:])
        words.append((await reader.readexactly(length + 2))[:-2])
    return words


def encoded(words):
    """Encode a command for Redis."""
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


@asynccontextmanager
async def sharding_proxy(redis_url, refusal=CROSSSLOT):
    """Run a proxy that refuses scripts whose keys lie in several slots. Yield its URL, and the refused commands."""
    target, refused = URL(redis_url), []

    async def relay_replies(reader, writer):
        with suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)

    async def serve(client_reader, client_writer):
        reader, writer = await asyncio.open_connection(target.host, target.port)
        replies = asyncio.create_task(relay_replies(reader, client_writer))
        with closing(client_writer), closing(writer), suppress(asyncio.IncompleteReadError, ConnectionError):
            while words := await read_command(client_reader):
                if words[0] == b"EVALSHA" and len(set(map(key_slot, words[3 : 3 + int(words[2])]))) > 1:
                    refused.append(words)
                    words = [b"EVAL", b"return {err = ARGV[1]}", b"0", refusal.encode()]  # Keeps the replies in order.
                writer.write(encoded(words))
        await replies

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        yield str(target.with_host("127.0.0.1").with_port(server.sockets[0].getsockname()[1])), refused


@pytest.mark.parametrize("refusal", [CROSSSLOT, f"ERR {CROSSSLOT}"])
async def test_outcomes_are_stored_once_behind_a_sharding_proxy(redis_url, admin, refusal):
    """The first value of a key stays, with its lifetime. A key of another type fails alone.

    The script is tried only once.
    """
    await admin.rpush("list", "x")
    async with sharding_proxy(redis_url, refusal) as (url, refused):
        client = connect(url, 30.0)
        assert await client.set_new([("a", b"1", 600), ("b", b"2", 600), ("a", b"3", 600)]) == [None, None, b"1"]
        stored, wrong, new = await client.set_new([("b", b"4", 600), ("list", b"5", 600), ("c", b"6", 600)])
        assert (stored, str(wrong).split()[0], new) == (b"2", "WRONGTYPE", None)
        assert await client.get_all(["a", "b", "c"]) == [b"1", b"2", b"6"]
        await client.close()
    assert len(refused) == 1
    assert 0 < await admin.ttl("c") <= 600


async def test_doctor_accepts_a_sharding_proxy(redis_url):
    """The worker's commands pass with a plain `redis://` URL."""
    async with sharding_proxy(redis_url) as (url, refused):
        findings = [finding async for finding in examine_store(Settings(redis_url=url))]
    assert refused
    assert [finding for finding in findings if finding.state is State.WRONG] == []
