"""`python -m bench.redis_groups`: compare the CPU time per `tiny` job with standalone Redis, Sentinel and Cluster."""

import argparse
from contextlib import ExitStack
from dataclasses import replace
from statistics import median, quantiles
from typing import Final

import redis

from bench.drain import Drain, drain, fitting_count
from bench.place import place
from bench.subjects import HEIMDALL, Program, RunConditions, Subject, commit_subject, running
from bench.traffic.control import traffic
from bench.workloads import WORKLOADS
from tests.support.redis_groups import Group, redis_cluster, redis_sentinel

_TURN_S: Final = 1.5


def _worker_on(name: str, group: Group) -> Subject:
    def programs(conditions: RunConditions) -> list[Program]:
        (worker,) = HEIMDALL.programs(conditions)
        return [replace(worker, env={**worker.env, "HEIMDALL_REDIS_URL": group.url("worker")})]

    return replace(HEIMDALL, name=name, programs=programs)


def measure(against: str | None, rounds: int) -> dict[str, list[Drain]]:
    """Benchmark a worker with each Redis set-up, and return the results by worker name, baseline first."""
    with ExitStack() as exits:
        where = exits.enter_context(place())
        source = exits.enter_context(traffic(where.amqp_url))
        with redis.Redis.from_url(where.stack.store.url) as single:
            single.config_set("maxmemory", "2gb")  # As the others have, so that all workers count quotas.
        subjects = [commit_subject(against), HEIMDALL] if against else [HEIMDALL]
        subjects.append(_worker_on("sentinel", exits.enter_context(redis_sentinel(replicas=0))))
        subjects.append(_worker_on("cluster", exits.enter_context(redis_cluster(replicas=0))))
        workers = []
        for subject in subjects:
            conditions = RunConditions(where, WORKLOADS["tiny"], f"heimdall.bench-{subject.name}")
            workers.append(exits.enter_context(running(subject, conditions)))
        count = min(fitting_count(worker, source, _TURN_S) for worker in workers)  # This also warms them up.
        turns: dict[str, list[Drain]] = {subject.name: [] for subject in subjects}
        for _ in range(rounds):
            workers.append(workers.pop(0))
            for worker in workers:
                turns[worker.subject.name].append(drain(worker, source, count))
        return turns


def main() -> None:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", help="the baseline is this commit's worker, with one Redis")
    parser.add_argument("--rounds", type=int, default=20, help="turns of each worker, at least 2")
    options = parser.parse_args()
    turns = measure(options.against, options.rounds)
    baseline = next(iter(turns.values()))
    for name, own in turns.items():
        low, middle, high = quantiles(turn.cpu_us / base.cpu_us for turn, base in zip(own, baseline, strict=True))
        cpu_us = median(turn.cpu_us for turn in own)
        print(f"{name}: {cpu_us:.0f} µs per job, {middle:.2f} of the baseline (quartiles {low:.2f} to {high:.2f})")
    print(f"the single Redis: {median(turn.store_cpu_us for turn in baseline):.0f} µs per job")


if __name__ == "__main__":
    main()
