"""Scenarios in which one of three hosts falls silent: it closes no socket, and answers nothing."""

import json
import time
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Any, Final

from tests.chaos import hosts
from tests.chaos.callers import EVENT, PUBLISH, TIMEOUT_S, WAITING
from tests.chaos.deployment import Deployment, deployed
from tests.chaos.hosts import Host
from tests.chaos.oracle import Answer, Evidence, judge
from tests.chaos.world import World
from tests.support.waiting import wait_until

_MAX_PAUSE_S: Final = 20.0
_SLOWEST_CALL_S: Final = 30.0
"""A job that a silent worker holds must be redelivered by the broker, before its client sends it again after 36 s."""
_BACK_S: Final = 300.0
_RECENT_S: Final = 3.0
_STORED: Final = """
import asyncio, json, os, sys
from heimdall.client.outcomes import Outcomes

async def main():
    async with Outcomes(os.environ["HEIMDALL_REDIS_URL"]) as outcomes:
        print(json.dumps([job for job in json.load(open(sys.argv[1])) if await outcomes.stored(job)]))

asyncio.run(main())
"""

Call = dict[str, Any]


def each_host_loses_power(world: World) -> None:
    """Cut the power of each host in turn, and then of the first once more (scenario 50)."""
    _rounds(world, (1, 2, 3, 1), power_cut=True, cluster=False)


def host_is_cut_off(world: World) -> None:
    """Unplug the host with the Redis primary and all connections, but leave it running (scenario 51)."""
    _rounds(world, (1,), power_cut=False, cluster=False)


def host_of_a_redis_cluster_loses_power(world: World) -> None:
    """Cut the power of a host with one primary and one replica of a Redis Cluster (scenario 52)."""
    _rounds(world, (1,), power_cut=True, cluster=True)


def _rounds(world: World, victims: Sequence[int], *, power_cut: bool, cluster: bool) -> None:
    if obstacle := hosts.obstacle():
        world.notes.append(f"skipped: {obstacle}")
        world.report_size("skipped")
        world.verdict = judge(Evidence(frozenset(), frozenset()))
        return
    with deployed(world.directory, world.tracking_uri, cluster=cluster) as deployment:
        _until_all_work(deployment)
        spans = [_round(world, deployment, deployment.hosts[number - 1], power_cut=power_cut) for number in victims]
        ended = [name for host in deployment.hosts for name, process in host.processes.items() if not process.running]
        world.check("programs that ended by themselves", not ended, ended or "none", "none")
        for host in deployment.hosts:
            (host.directory / "stop").touch()
        for host in deployment.hosts:
            host.processes["callers"].wait(2 * TIMEOUT_S)
        for number, (began, back) in zip(victims, spans, strict=True):
            _check_majority(world, number, [host for host in deployment.hosts if host.number != number], began, back)
        _account(world, deployment)


def _round(world: World, deployment: Deployment, victim: Host, *, power_cut: bool) -> tuple[float, float]:
    """Silence a host and bring it back. Returns the times of the fault and of the full recovery."""
    witness = next(host for host in deployment.hosts if host is not victim)
    began = time.monotonic()
    with world.disturbance():
        victim.unplug()
        if power_cut:
            victim.power_off()
        world.calm(_MAX_PAUSE_S)
        for words in (("ctl", "ping"), ("top", "--once")):
            done = deployment.command(witness, "operator", *words)
            printed = done.stderr + done.stdout if done.returncode else done.stderr
            said = f"exit code {done.returncode} {printed.strip()}".strip()
            world.check(f"without host {victim.number}: {' '.join(words)}", done.returncode == 0, said, "exit code 0")
        world.calm(max(0.0, began + world.size("silent for {:g} s", 40.0, 120.0) - time.monotonic()))
        victim.plug_in()
        if power_cut:
            victim.power_on()
    deployment.until_whole()
    _until_all_work(deployment)
    return began, time.monotonic()


def _until_all_work(deployment: Deployment) -> None:
    """Wait until all three workers serve, and every kind of call succeeds on every host."""

    def all_serve() -> bool:
        printed = deployment.command(deployment.hosts[0], "operator", "top", "--once", "--json", "--interval", "0.2")
        workers = json.loads(printed.stdout or "{}").get("workers", [])
        return [worker["state"] for worker in workers] == ["serving"] * len(deployment.hosts)

    def works(host: Host) -> bool:
        since = time.monotonic() - _RECENT_S
        kinds = {call["kind"] for call in _calls([host]) if call["began"] > since and not call["error"]}
        return kinds == {*WAITING, PUBLISH, EVENT}

    wait_until(lambda: all(map(works, deployment.hosts)), "calls to succeed on all hosts", timeout=_BACK_S)
    wait_until(all_serve, "all workers to serve", timeout=_BACK_S)


def _check_majority(world: World, victim: int, majority: Sequence[Host], began: float, back: float) -> None:
    """Check the calls on the other hosts. The pause is the longest that any one client had between two answers."""
    pauses = {}
    for host in majority:
        calls = _calls([host])
        for kind in WAITING:
            times = sorted(call["ended"] for call in calls if call["kind"] == kind and not call["error"])
            within = [began, *(at for at in times if began < at < back), back]
            pauses[f"{kind} on host {host.number}"] = max(
                (end - start, start - began) for start, end in pairwise(within)
            )
    caller, (pause_s, after_s) = max(pauses.items(), key=lambda entry: entry[1])
    shown = f"{pause_s:.1f} s ({caller}, from second {after_s:.0f})"
    world.check(f"without host {victim}: longest pause", pause_s <= _MAX_PAUSE_S, shown, f"≤ {_MAX_PAUSE_S:g} s")
    during = [call for call in _calls(majority) if began - _RECENT_S < call["began"] < back]
    slowest_s = max(call["ended"] - call["began"] for call in during if call["kind"] in WAITING)
    limit = f"≤ {_SLOWEST_CALL_S:g} s"
    world.check(f"without host {victim}: slowest call", slowest_s <= _SLOWEST_CALL_S, f"{slowest_s:.1f} s", limit)
    errors = [call["error"] for call in during if call["error"]]
    world.check(f"without host {victim}: failed calls", not errors, f"{len(errors)} {errors[:1] or ''}".strip(), 0)


def _account(world: World, deployment: Deployment) -> None:
    """Check that every confirmed job has a reply, an event or a stored outcome."""
    calls, host = _calls(deployment.hosts), deployment.hosts[0]
    confirmed = {call["job"] for call in calls if call["kind"] != EVENT and not call["error"]}
    answered = confirmed & {call["job"] for call in calls if call["kind"] != PUBLISH and not call["error"]}
    (world.directory / "unheard.json").write_text(json.dumps(sorted(confirmed - answered)))
    answered |= set(deployment.python(host, "client", _STORED, str(world.directory / "unheard.json")))
    jobs, dead, *_ = json.loads(deployment.command(host, "heimdall", "top", "--once", "--json").stdout)["queues"]
    world.check("dead letters", dead["ready"] == 0, dead["ready"], 0)
    stored = dict.fromkeys(answered, Answer(""))
    evidence = Evidence(
        frozenset(confirmed),
        frozenset(confirmed),
        stored,
        left=jobs["ready"],
        foreign=None,
        replies_lost=True,
        events_lost=True,
    )
    world.verdict = judge(evidence)


def _calls(of: Iterable[Host]) -> list[Call]:
    files = [file for host in of for file in host.directory.glob("calls-*.jsonl")]
    return [json.loads(line) for file in files for line in file.read_text().splitlines() if line.endswith("}")]
