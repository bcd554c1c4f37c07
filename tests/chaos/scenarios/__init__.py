"""The scenarios, by number."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from tests.chaos.scenarios import (
    access,
    broker_faults,
    clock,
    cluster_faults,
    crashes,
    failover,
    hostile,
    limits,
    lost_brokers,
    network_faults,
    redis_groups,
    registry_faults,
    releases,
    replies,
    siege,
    soak,
    store_faults,
    surroundings,
    versions,
)
from tests.chaos.world import World


@dataclass(frozen=True)
class Scenario:
    """A kind of fault.

    Attributes:
        name: what is broken.
        expected: what must hold, in addition to no job being lost, unexpected, differing or left.
        run: breaks it, settles the world and checks the scenario's own bounds.
    """

    name: str
    expected: str
    run: Callable[[World], None]


SCENARIOS: Final[dict[int, Scenario]] = {
    1: Scenario("kill -9 of workers at random", "re-inference at most prefetch times kills", crashes.kills_at_random),
    2: Scenario("a kill at each point between receive and ack", "the promised row", crashes.kills_at_each_point),
    3: Scenario("rolling SIGTERM", "no re-inference, exit 0 in the grace period", crashes.rolling_replacement),
    4: Scenario("a worker frozen (SIGSTOP)", "others take over", crashes.frozen_worker),
    5: Scenario("the broker frozen (SIGSTOP)", "noticed, consuming soon after", broker_faults.frozen_broker),
    6: Scenario("the broker restarted and killed", "consuming again", broker_faults.restarted_broker),
    7: Scenario("all connections closed", "descriptors and tasks flat", broker_faults.closed_connections),
    8: Scenario("packets dropped, reset, 1 Mbit/s", "consuming again", network_faults.bad_network),
    9: Scenario("cuts at every byte of publish and ack", "consuming again", network_faults.cut_at_every_byte),
    10: Scenario("the broker's memory alarm", "memory flat", broker_faults.memory_alarm),
    11: Scenario("the queue deleted and made again", "jobs in it apart, others rerouted", broker_faults.deleted_queue),
    12: Scenario(
        "Redis stopped, frozen, full, slow, emptied", "consumption pauses, no cross-talk", store_faults.redis_away
    ),
    13: Scenario("one job that crashes the process", "it alone in the dead-letter queue", crashes.deadly_job),
    14: Scenario("no reply queue, requester gone", "acked, counted, no loop", replies.nobody_listens),
    15: Scenario("the registry down at start and reload", "what served last serves", registry_faults.registry_down),
    16: Scenario("the clock jumps", "nothing changes", clock.clock_jumps),
    17: Scenario("no disk for the model's download", "what serves goes on, with the reason", registry_faults.disk_full),
    18: Scenario("the leader of a quorum queue killed", "a new leader, consuming again", cluster_faults.killed_leader),
    19: Scenario("wrong password, CA, host name; no TLS", "never ready, a clear message", access.wrong_access),
    20: Scenario("the queue filled to its limit", "publishers refused, not replies", broker_faults.full_queue),
    21: Scenario("soak at 70 % load, mixed jobs", "memory, tasks and latency as before", soak.soak),
    22: Scenario(
        "jobs that want all memory, reconnects", "memory within its budget, nobody lost", hostile.everything_at_once
    ),
    23: Scenario("small jobs among jobs of minutes", "a bounded wait", hostile.neighbours_of_large_jobs),
    24: Scenario("answers that would fill Redis", "Redis lives, neighbours are served", hostile.fills_the_store),
    25: Scenario("a Redis that becomes a replica", "noticed, taking jobs again", failover.primary_becomes_replica),
    26: Scenario("a fail-over that loses writes", "no job lost, no cross-talk", failover.failover_with_lost_writes),
    27: Scenario("a Redis that evicts", "refused, with the reason", failover.evicting_store),
    28: Scenario("a slow Redis at 500 jobs/s", "slower, nothing else", failover.slow_store_at_full_load),
    29: Scenario("the broker's consumer_timeout", "no job ends by the delivery limit", limits.consumer_timeout),
    30: Scenario("no right to publish any more", "no job ends by the delivery limit", limits.may_not_publish),
    31: Scenario("frames of 8 KiB, wide dead letters", "shed, each gets through", limits.small_frames),
    32: Scenario("five workers start at once", "all serve the same", versions.cold_start_of_five),
    33: Scenario("production's version deleted", "what serves goes on", versions.deleted_version),
    34: Scenario("a file that changes between downloads", "refused by its digest", versions.changed_artifact),
    35: Scenario("no disk for the kept roll-out", "a start serves, and says so", versions.kept_disk_full),
    36: Scenario("100,000 jobs, no two alike", "memory and metrics flat", hostile.no_two_alike),
    37: Scenario("proofs without end, of 100 GB", "refused in bounded time", versions.deadly_proofs),
    38: Scenario("SIGTERM while starting", "exit 0", surroundings.ended_while_starting),
    39: Scenario("a collector of traces that never answers", "exit in the grace period", surroundings.silent_collector),
    40: Scenario("the exchange of events deleted", "made again, nothing lost", broker_faults.deleted_exchange),
    41: Scenario("a hostile publisher with a shipped login", "others are served, servers within limits", siege.siege),
    42: Scenario("an artifact of 3 GB", "refused, memory flat", versions.huge_artifact),
    43: Scenario("workers of two releases together", "the same bytes from both", releases.two_releases),
    44: Scenario("Sentinel: the primary killed", "every job answered", redis_groups.sentinel_primary_killed),
    45: Scenario("Sentinel: the primary frozen", "every job answered", redis_groups.sentinel_primary_frozen),
    46: Scenario("Sentinel: a planned failover", "under 2 s of stored results lost", redis_groups.planned_failover),
    47: Scenario("Redis Cluster: a primary killed", "every job answered", redis_groups.cluster_primary_killed),
    48: Scenario("Redis Cluster: slots moved to a new primary", "no stored result lost", redis_groups.slots_moved),
    49: Scenario("each of three brokers killed", "jobs and promotions go on", lost_brokers.each_broker_killed),
}

QUICK: Final = (1, 2, 5, 7, 12, 14)
"""Scenarios of a quick run."""
