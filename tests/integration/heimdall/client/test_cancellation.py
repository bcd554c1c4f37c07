"""A program ends, and a cancelled call stays cancelled, whatever the AMQP library is doing at that moment."""

import asyncio
from contextlib import aclosing
from itertools import count

import pytest

import heimdall
from heimdall.client.transport.control import open_fleet
from heimdall.infra.tasks import cancel_all
from tests.support.fake_worker import capture, fake_worker
from tests.support.waiting import PATIENCE_S


async def call(url):
    """Connect, publish a job, wait for another one's reply, and disconnect."""
    async with heimdall.HeimdallClient(url) as client:
        await client.publish(capture())
        await client.locate(capture(), timeout=None)


async def follow(url):
    """Subscribe to the events, and stop waiting for the first."""
    subscribed = asyncio.Event()
    async with aclosing(heimdall.follow(url, on_ready=subscribed.set)) as events, asyncio.TaskGroup() as group:
        reading = group.create_task(anext(events))
        await subscribed.wait()
        reading.cancel()


async def command(url):
    """Send an operator's command."""
    async with open_fleet(url) as fleet:
        await fleet.ask("ping")


async def interrupted(program, moment):
    """Run a program, and cancel every task once, as `asyncio.run` does on its way out.

    Args:
        moment: the number of the task whose creation sets off the cancellation. That task never starts.

    Returns:
        How the program has ended, or the tasks that have not.
    """
    loop, main, numbers = asyncio.get_running_loop(), asyncio.current_task(), count(1)
    cancelled = loop.create_future()

    def cancel():
        if not cancelled.done():
            cancelled.set_result({task for task in asyncio.all_tasks() - {main} if task.cancel()})

    def create_task(loop, coroutine, **options):
        if next(numbers) == moment:
            loop.call_soon(cancel)
        return asyncio.Task(coroutine, loop=loop, **options)

    running = asyncio.create_task(program)
    loop.set_task_factory(create_task)
    await asyncio.wait({running, cancelled}, return_when=asyncio.FIRST_COMPLETED)
    loop.set_task_factory(None)
    if not cancelled.done():
        running.result()
        return "finished"
    _, hanging = await asyncio.wait(cancelled.result(), timeout=PATIENCE_S)
    ending = hanging or ("cancelled" if running.cancelled() else repr(running))
    await cancel_all(asyncio.all_tasks() - {main}, again_s=0.1)
    return ending


@pytest.mark.slow
@pytest.mark.parametrize("program", [call, follow, command])
async def test_program_ends_whenever_its_tasks_are_cancelled(amqp_url, teller, program):
    """The library loses a cancellation, turns it into a connection error, or waits for a task that never started."""
    endings = []
    async with fake_worker(amqp_url) as worker:
        reply = worker.reply
        worker.reply = lambda job, outcome: reply(job, outcome) if job.reply_to else asyncio.sleep(0)
        while "finished" not in endings:
            endings.append(await asyncio.to_thread(asyncio.run, interrupted(program(amqp_url), len(endings) + 1)))
            assert endings[-1] in ("cancelled", "finished"), f"at task {len(endings)}"
    assert len(endings) > 10
