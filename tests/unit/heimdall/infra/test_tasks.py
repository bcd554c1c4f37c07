import asyncio
import gc
from contextlib import suppress

import pytest

from heimdall.infra.rabbitmq.watched import CLOSE_TIMEOUT_S
from heimdall.infra.tasks import cancel_all, shield
from worker import service


async def test_task_that_swallows_cancellation_is_cancelled_again():
    """A task that ignores its first cancellation is cancelled again.

    A task that is connecting to the broker can swallow a cancellation, which would block shutdown.
    """

    async def forget():
        for _ in range(2):
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()
        await asyncio.Event().wait()

    task = asyncio.create_task(forget())
    await asyncio.sleep(0)
    async with asyncio.timeout(60):
        await cancel_all({task}, 0.01)
    assert task.cancelled()


def test_second_cancellation_waits_for_the_session_close_timeout():
    """The delay before a task is cancelled again is at least the timeout for closing the AMQP session.

    Cancelling too early would drop pending acknowledgements, and their jobs would be answered twice.
    """
    assert service._CANCEL_AGAIN_S >= CLOSE_TIMEOUT_S


async def test_shielded_task_that_fails_after_its_waiter_was_cancelled_logs_no_traceback(caplog):
    """Unlike `asyncio.shield`, `shield` logs nothing if its waiter was cancelled."""

    async def fail():
        await asyncio.sleep(0)
        raise OSError("away")

    failing = asyncio.ensure_future(fail())
    asking = asyncio.create_task(shield(failing))
    await asyncio.sleep(0)
    asking.cancel()
    await asyncio.gather(asking, return_exceptions=True)
    await asyncio.wait({failing})
    del failing
    gc.collect()
    assert caplog.text == ""


async def test_shield_passes_on_results_and_exceptions():
    """Awaiting a shielded future returns its result or raises its exception."""
    ended, failed = asyncio.Future(), asyncio.Future()
    ended.set_result(1)
    failed.set_exception(OSError("away"))
    assert await shield(ended) == 1
    with pytest.raises(OSError, match="away"):
        await shield(failed)
