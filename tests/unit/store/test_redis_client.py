import asyncio

import pytest
from redis.exceptions import ResponseError

from heimdall.store.client import FAILURES, connect
from tests.support.services import NOBODY


@pytest.fixture
async def commands(redis_url):
    """A client of the test's own database."""
    made = connect(redis_url, 30.0)
    await made.execute("CLIENT", "SETNAME", "heimdall-test-commands")
    yield made
    await made.close()


async def named(client):
    """Identifiers of the connections that the fixture's first one gave its name."""
    return [int(entry["id"]) for entry in await client.client_list() if entry["name"] == "heimdall-test-commands"]


async def test_values_are_not_decoded(commands):
    """Bytes, numbers, lists and nothing; what is sent may be text, bytes or a number."""
    assert await commands.execute("SET", "n", 5) is True
    assert await commands.execute("INCR", b"n") == 6
    assert await commands.execute("MGET", "n", "absent") == [b"6", None]


async def test_one_connection_serves_what_comes_one_after_another(admin, commands):
    """A connection is opened once, and as many as commands are under way at once."""
    own = await commands.execute("CLIENT", "ID")
    for _ in range(3):
        assert await commands.execute("CLIENT", "ID") == own
    together = await asyncio.gather(*(commands.execute("CLIENT", "ID") for _ in range(3)))
    assert len(set(together)) == 3
    assert await commands.execute("CLIENT", "ID") in together
    await commands.close()
    assert await named(admin) == []


async def test_a_connection_that_redis_closed_is_opened_again(admin, commands):
    """An idle connection may be closed by the server's own timeout: the next command does not fail of it."""
    (closed,) = await named(admin)
    await admin.client_kill_filter(_id=str(closed))
    await asyncio.sleep(0.1)  # The event loop hears of it.
    assert await commands.execute("CLIENT", "ID") != closed


async def test_a_refused_command_leaves_the_connection_as_it_was(commands):
    """An error is raised; one within a list is an element of it."""
    own = await commands.execute("CLIENT", "ID")
    await commands.execute("RPUSH", "list", "x")
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        await commands.execute("GET", "list")
    script = "return {redis.pcall('GET', KEYS[1]), 1}"
    refused, one = await commands.execute("EVAL", script, 1, "list")
    assert isinstance(refused, ResponseError)
    assert one == 1
    assert await commands.execute("CLIENT", "ID") == own


async def test_the_answer_to_a_cancelled_command_is_read_by_nobody(commands):
    """Its connection is closed, so that no later command takes that answer for its own."""
    waiting = asyncio.create_task(commands.execute("BLPOP", "absent", 1))
    await asyncio.sleep(0.05)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert await commands.execute("ECHO", "mine") == b"mine"


async def test_a_refusal_in_a_pipeline_leaves_no_reply_behind(commands):
    """The commands after it are executed, and the next call gets its own reply."""
    assert await commands.pipeline([("RPUSH", "list", "x"), ("ECHO", "a")]) == [1, b"a"]
    with pytest.raises(ResponseError, match="WRONGTYPE"):
        await commands.pipeline([("GET", "list"), ("SET", "after", 1), ("GET", "list"), ("ECHO", "stale")])
    assert await commands.execute("GET", "after") == b"1"


async def test_a_reply_that_comes_too_late_is_read_by_nobody(redis_url):
    """The time limit is that of the client's socket, and the error states it."""
    commands = connect(redis_url, 0.5)
    with pytest.raises(FAILURES, match=r"no answer within 0\.5 s"):
        await commands.pipeline([("BLPOP", "absent", 0), ("ECHO", "stale")])
    assert await commands.execute("ECHO", "mine") == b"mine"
    await commands.close()


async def test_a_command_starts_no_task(commands):
    """Each would cost a turn of the event loop, in which another batch may compute features."""
    loop, started = asyncio.get_running_loop(), []
    loop.set_task_factory(lambda loop, coroutine, **_: started.append(coroutine) or asyncio.Task(coroutine, loop=loop))
    try:
        await commands.execute("PING")
    finally:
        loop.set_task_factory(None)
    assert started == []


async def test_nobody_listens():
    """A Redis that is not there is a failure like any other, each time anew."""
    commands = connect(f"redis://{NOBODY}/0", 0.5)
    for _ in range(2):
        with pytest.raises(FAILURES):
            await commands.execute("PING")
    await commands.close()


async def test_a_redis_that_requires_a_password(start_redis):
    """The login comes before any other command; without one, the error says that it is needed."""
    url = start_redis().url
    await (without := connect(url, 30.0)).execute("CONFIG", "SET", "requirepass", "secret")
    await without.close()
    client = connect(url.replace("redis://", "redis://:secret@"), 30.0)
    assert await client.execute("PING") is True
    with pytest.raises(FAILURES, match="Authentication required"):
        await without.execute("PING")
    await client.close()
