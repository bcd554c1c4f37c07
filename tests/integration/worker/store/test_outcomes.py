import asyncio

import pytest
from prometheus_client import CollectorRegistry, Counter

from heimdall.infra.redis.client import connect
from worker.store.connection import StoreConnection
from worker.store.outcomes import OutcomeStore


@pytest.mark.parametrize("parameters", ["decode_responses=yes", "protocol=3&decode_responses=1", "encoding=utf-16"])
async def test_outcomes_stay_bytes_despite_decoding_options_in_the_url(redis_url, parameters):
    """Outcomes are returned as bytes even if the Redis URL asks for decoded replies.

    Decoded text would not compare equal to the stored bytes, and could not be resent as a reply.
    """
    failures = Counter("failures", "x", registry=CollectorRegistry())
    url = f"{redis_url}?{parameters}"
    made = StoreConnection(connect(url, 2.0), hold=5.0, failures=failures, on_change=lambda _: None)
    outcomes = OutcomeStore(made, 60)
    assert await outcomes.save([("a", b"first")]) == [b"first"]
    assert await outcomes.save([("a", b"second")]) == [b"first"]
    assert await outcomes.lookup(["a"]) == {"a": b"first"}
    await made.close()


@pytest.fixture
def outcomes(connection):
    """Return an outcome store with a lifetime of one minute."""
    return OutcomeStore(connection, 60)


async def test_first_stored_outcome_is_never_overwritten(outcomes):
    """Saving a second outcome for a job returns the first outcome."""
    assert await outcomes.save([("a", b"first"), ("b", b"other")]) == [b"first", b"other"]
    assert await outcomes.save([("a", b"second"), ("c", b"new")]) == [b"first", b"new"]
    assert await outcomes.lookup(["a", "b", "c", "d"]) == {"a": b"first", "b": b"other", "c": b"new"}


async def test_first_result_is_kept_if_one_save_call_repeats_a_job_id(outcomes):
    """If a job id occurs several times in one batch, all copies get the first outcome."""
    assert await outcomes.save([("a", b"1"), ("a", b"2"), ("a", b"3")]) == [b"1", b"1", b"1"]
    assert await outcomes.lookup(["a"]) == {"a": b"1"}


async def test_concurrent_saves_for_one_job_all_return_the_result_stored_first(outcomes, connection):
    """Every concurrent save returns the outcome that was stored first."""
    other = OutcomeStore(connection, 60)
    saves = await asyncio.gather(*(o.save([("a", bytes([i]))]) for i, o in enumerate([outcomes, other] * 10)))
    assert len({answer for (answer,) in saves}) == 1


async def test_save_is_idempotent(outcomes):
    """A save whose reply was lost can safely be retried."""
    await outcomes.save([("a", b"x")])
    assert await outcomes.save([("a", b"x")]) == [b"x"]


async def test_flushed_lua_script_is_loaded_again(outcomes, connection, admin):
    """The Lua script is loaded again if a restart or an operator has emptied the script cache of Redis."""
    await outcomes.save([("a", b"x")])
    await admin.script_flush()
    assert await outcomes.save([("a", b"y"), ("b", b"y")]) == [b"x", b"y"]


async def test_outcome_has_the_documented_key_and_lifetime(outcomes, connection, admin):
    """Clients rely on the key `heimdall:result:{job_id}`. A duplicate job does not extend its lifetime."""
    await outcomes.save([("a", b"x")])
    assert await admin.get("heimdall:result:a") == b"x"
    assert 0 < await admin.ttl("heimdall:result:a") <= 60
    await admin.expire("heimdall:result:a", 5)
    await outcomes.save([("a", b"y")])
    assert await admin.ttl("heimdall:result:a") <= 5


async def test_empty_batches_are_accepted(outcomes):
    """Empty batches cost no round trip and are no error."""
    assert await outcomes.lookup([]) == {}
    assert await outcomes.save([]) == []
    await outcomes.clear_suspects([])


async def test_empty_stored_value_is_not_treated_as_missing(outcomes):
    """An empty value counts as a stored outcome, not as a missing one."""
    await outcomes.save([("a", b"")])
    assert await outcomes.lookup(["a"]) == {"a": b""}
    assert await outcomes.save([("a", b"x")]) == [b""]


async def test_attempts_of_suspected_poison_messages_are_counted(outcomes, connection, admin):
    """The count rises with each attempt, expires, and can be cleared or decremented."""
    assert [await outcomes.count_suspect("a") for _ in range(3)] == [1, 2, 3]
    assert await outcomes.count_suspect("b") == 1
    assert 0 < await admin.ttl("heimdall:suspect:a") <= 60
    await outcomes.clear_suspects(["a", "never"])
    assert await outcomes.count_suspect("a") == 1
    assert await outcomes.count_suspect("b") == 2
    await outcomes.forgive_suspects(["b"])
    assert await outcomes.count_suspect("b") == 2


async def test_attempt_count_created_by_a_decrement_also_expires(outcomes, connection, admin):
    """A job's attempt counter expires even if its Redis key was created by a decrement.

    A job can be requeued before its attempt is counted, which must not leave a permanent key.
    """
    await outcomes.forgive_suspects(["a"])
    assert 0 < await admin.ttl("heimdall:suspect:a") <= 60
