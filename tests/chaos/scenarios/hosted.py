"""Scenario on a broker with the limits and the policy that Amazon MQ documents as its defaults."""

import asyncio
import json
from collections import Counter
from typing import Final

import heimdall
from heimdall_apps.stack.broker import rabbitmq
from tests.chaos.scenarios.slow_parts import PROMISED_S, Callers, p95
from tests.chaos.workers import wait_for
from tests.chaos.world import World
from tests.support.models import SAMPLE_RATE, tone
from worker.amqp.dead_letters import PATIENCE_S

_LIMITS: Final = {"max_message_size": "524288"}
_POLICY: Final = {"max-length": 8_000_000, "overflow": "reject-publish"}
_DEAD_MAX_BYTES: Final = 1 << 20
_RECEIVERS: Final = [heimdall.receiver("a", latitude=45, longitude=7.5)]
_LEVELS: Final = [0.5, 0.68, 0.9, 0.95]
_WINDOWS: Final = [heimdall.SampleRange(sample_start=512 * index, sample_count=1024) for index in range(99)]


def providers_defaults(world: World) -> None:
    """Fill the dead-letter queue, and ask for replies above the size limit, beside ordinary calls (scenario 65)."""
    seconds, codes = world.size("{:g} s", 2 * PATIENCE_S, 8 * PATIENCE_S), Counter[tuple[str, str]]()
    bad = heimdall.Capture(samples=tone(n=35_000), sample_rate=SAMPLE_RATE / 2, receivers=_RECEIVERS)
    large = heimdall.Capture(samples=tone(n=1024 * 50), sample_rate=SAMPLE_RATE, receivers=_RECEIVERS, windows=_WINDOWS)
    callers = Callers(world)

    async def send(kind: str, count: int, pause_s: float) -> None:
        async with heimdall.HeimdallClient(world.amqp_url) as client:
            for number in range(count):
                job = f"{kind}-{number}"
                callers.confirmed.add(job)
                try:
                    if kind == "bad":
                        await client.locate(bad, job_id=job)
                    else:
                        await client.locate_batch(large, job_id=job, confidence=_LEVELS)
                except heimdall.HeimdallError as error:
                    codes[kind, str(getattr(error, "code", type(error).__name__))] += 1
                await asyncio.sleep(pause_s)

    bad_jobs, large_jobs = round(5 * seconds), round(seconds / 3)

    async def program(client: heimdall.HeimdallClient) -> None:
        others = asyncio.gather(send("bad", bad_jobs, 0.15), send("large", large_jobs, 2.5))
        waited_s = p95(await (await callers.offer(client, 10, seconds)))
        await others
        world.check("the ordinary jobs' P95, s", waited_s < PROMISED_S, waited_s, f"< {PROMISED_S}")

    with rabbitmq(config=_LIMITS) as broker:
        broker.ctl("set_policy", "--apply-to", "queues", "for-all", ".*", json.dumps(_POLICY))
        world.amqp_url = broker.url
        (worker,) = world.fleet(1, env={"HEIMDALL_DEAD_MAX_BYTES": str(_DEAD_MAX_BYTES)})
        callers.run(program)
        wait_for(lambda: worker.metric("heimdall_in_flight") == 0, 4 * PATIENCE_S)
        expected = {("bad", "sample_rate_mismatch"): bad_jobs, ("large", "too_large"): large_jobs}
        world.check("the other jobs' errors", codes == expected, dict(codes), expected)
        kept, lost = worker.metric("heimdall_dead_letters_total"), len(list(worker.events("dead_letter.not_kept")))
        world.check("letters kept, and reported as not kept", 0 < lost == bad_jobs - kept, (kept, lost), bad_jobs)
        sessions_lost = len(list(worker.events("broker.lost")))
        world.check("sessions lost", not sessions_lost, sessions_lost, 0)
        callers.account()
