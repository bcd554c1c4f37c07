import asyncio

from worker.amqp.flow import Flow


def test_consumption_resumes_only_when_all_reasons_for_stopping_are_cleared():
    """Consumption resumes only when every reason for stopping is cleared. Active reasons are listed sorted."""
    flow = Flow()
    assert flow.open
    flow.stop("store")
    flow.stop("model")
    flow.stop("store")
    assert flow.reasons == ("model", "store")
    flow.clear("model")
    assert not flow.open
    flow.clear("model")
    flow.clear("store")
    assert flow.open
    assert flow.reasons == ()


async def test_waiting_task_wakes_only_when_the_flow_reaches_the_requested_state():
    """A task that waits for consumption to resume is not woken while any reason for stopping remains."""
    flow = Flow()
    closed = asyncio.create_task(flow.wait(open_=False))
    await asyncio.sleep(0)
    assert not closed.done()
    flow.stop("model")
    await asyncio.wait_for(closed, 5)
    open_ = asyncio.create_task(flow.wait(open_=True))
    flow.stop("store")
    flow.clear("model")
    for _ in range(5):
        await asyncio.sleep(0)
    assert not open_.done()
    flow.clear("store")
    await asyncio.wait_for(open_, 5)


async def test_waiting_for_the_current_state_returns_immediately():
    """`wait` does not block if the flow is already open or closed as requested."""
    flow = Flow()
    await asyncio.wait_for(flow.wait(open_=True), 5)
    flow.stop("paused")
    await asyncio.wait_for(flow.wait(open_=False), 5)


async def test_all_waiters_are_woken_and_then_removed():
    """Several tasks can wait at once, and neither finished nor cancelled waiters are leaked."""
    flow = Flow()
    flow.stop("model")
    waiters = [asyncio.create_task(flow.wait(open_=True)) for _ in range(3)]
    await asyncio.sleep(0)
    waiters[0].cancel()
    await asyncio.gather(waiters[0], return_exceptions=True)
    flow.clear("model")
    await asyncio.wait_for(asyncio.gather(*waiters[1:]), 5)
    assert not flow._wakers
