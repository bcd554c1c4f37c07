import asyncio
import gc
from contextlib import suppress

import pytest

from heimdall.tasks import cancel_all, shield
from worker import service
from worker.amqp.connect import CLOSE_TIMEOUT_S


async def test_a_task_that_forgets_its_cancellation_is_cancelled_again():
    """As one does that connects while the broker refuses: SIGTERM at that moment would never end the worker."""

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


def test_a_session_has_its_time_to_close():
    """Acknowledgements may still wait to be sent, and their jobs would be answered once more."""
    assert service._CANCEL_AGAIN_S >= CLOSE_TIMEOUT_S


async def test_a_shielded_failure_that_nobody_waits_for_is_no_traceback(caplog):
    """`asyncio.shield` logs one in Python 3.14."""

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


async def test_who_waits_for_a_shielded_future_gets_its_end():
    """Whether that is a result or a failure."""
    ended, failed = asyncio.Future(), asyncio.Future()
    ended.set_result(1)
    failed.set_exception(OSError("away"))
    assert await shield(ended) == 1
    with pytest.raises(OSError, match="away"):
        await shield(failed)
