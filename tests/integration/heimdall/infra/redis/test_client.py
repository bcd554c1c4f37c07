import asyncio

import pytest
from redis.exceptions import ResponseError

from heimdall.infra.redis.client import FAILURES, connect
from tests.support.services import NOBODY


@pytest.fixture
async def commands(redis_url):
    """A client of the test's own database."""
    made = connect(redis_url, 30.0)
    await made.execute("CLIENT", "SETNAME", "heimdall-test-commands")
    yield made
    await made.close()


async def named(client):
    """Return the ids of the Redis connections that carry the fixture's client name."""
    return [int(entry["id"]) for entry in await client.client_list() if entry["name"] == "heimdall-test-commands"]


async def test_values_are_not_decoded(commands):
    """Replies stay bytes, numbers, lists or None, while arguments may be text, bytes or numbers."""
    assert await commands.execute("SET", "n", 5) is True
    assert await commands.execute("INCR", b"n") == 6
    assert await commands.execute("MGET", "n", "absent") == [b"6", None]


async def test_sequential_commands_reuse_one_connection(admin, commands):
    """Additional connections are opened only for concurrent commands."""
    own = await commands.execute("CLIENT", "ID")
    for _ in range(3):
        assert await commands.execute("CLIENT", "ID") == own
    together = await asyncio.gather(*(commands.execute("CLIENT", "ID") for _ in range(3)))
    assert len(set(together)) == 3
    assert await commands.execute("CLIENT", "ID") in together
    await commands.close()
    assert await named(admin) == []


async def test_a_connection_that_redis_closed_is_opened_again(admin, commands):
    """The next command succeeds after the server has closed an idle connection."""
    (closed,) = await named(admin)
    await admin.client_kill_filter(_id=str(closed))
    await asyncio.sleep(0.1)  # The event loop hears of it.
    assert await commands.execute("CLIENT", "ID") != closed


async def test_connection_stays_usable_after_an_error_reply(commands):
    """A top-level error is raised, while an error nested in a list reply is returned as an element."""
    own = await commands.execute("CLIENT", "ID")
    await commands.execute("RPUSH", "list", "x")
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        await commands.execute("GET", "list")
    script = "return {redis.pcall('GET', KEYS[1]), 1}"
    refused, number = await commands.execute("EVAL", script, 1, "list")
    assert isinstance(refused, ResponseError)
    assert number == 1
    assert await commands.execute("CLIENT", "ID") == own


async def test_reply_to_a_cancelled_command_is_discarded(commands):
    """A cancelled command's connection is closed, so that no later command reads its reply."""
    waiting = asyncio.create_task(commands.execute("BLPOP", "absent", 1))
    await asyncio.sleep(0.05)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert await commands.execute("ECHO", "mine") == b"mine"


async def test_error_in_a_pipeline_leaves_no_unread_reply(commands):
    """The rest of the pipeline still runs, and the next call gets its own reply."""
    assert await commands.pipeline([("RPUSH", "list", "x"), ("ECHO", "a")]) == [1, b"a"]
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        await commands.pipeline([("GET", "list"), ("SET", "after", 1), ("GET", "list"), ("ECHO", "stale")])
    assert await commands.execute("GET", "after") == b"1"


async def test_late_reply_is_discarded_after_a_timeout(redis_url):
    """The error gives the timeout, and the next command gets its own reply."""
    commands = connect(redis_url, 0.5)
    with pytest.raises(FAILURES, match=r"no answer within 0\.5 s"):
        await commands.pipeline([("BLPOP", "absent", 0), ("ECHO", "stale")])
    assert await commands.execute("ECHO", "mine") == b"mine"
    await commands.close()


async def test_a_command_starts_no_task(commands):
    """Sending a Redis command starts no asyncio task.

    A task would cost an extra event-loop iteration, in which another batch could delay the command by computing
    features.
    """
    loop, started = asyncio.get_running_loop(), []

    def record_task(loop, coroutine, **_):
        started.append(coroutine)
        return asyncio.Task(coroutine, loop=loop)

    loop.set_task_factory(record_task)
    try:
        await commands.execute("PING")
    finally:
        loop.set_task_factory(None)
    assert started == []


async def test_unreachable_redis_fails_on_every_call():
    """Each command to a closed port raises an ordinary connection failure."""
    commands = connect(f"redis://{NOBODY}/0", 0.5)
    for _ in range(2):
        with pytest.raises(FAILURES):
            await commands.execute("PING")
    await commands.close()


async def test_client_authenticates_with_the_password_in_the_url(start_redis):
    """Authentication precedes all other commands, and a missing password gives a clear error."""
    url = start_redis().url
    without = connect(url, 30.0)
    await without.execute("CONFIG", "SET", "requirepass", "secret")
    await without.close()
    client = connect(url.replace("redis://", "redis://:secret@"), 30.0)
    assert await client.execute("PING") is True
    with pytest.raises(FAILURES, match="Authentication required"):
        await without.execute("PING")
    await client.close()
