"""The numbered table of all chaos scenarios."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final

from tests.chaos.scenarios import (
    access,
    balance,
    broker_faults,
    clock,
    cluster_faults,
    crashes,
    failover,
    gateway_overload,
    hosted,
    hostile,
    limits,
    lost_brokers,
    network_faults,
    redis_groups,
    registry_faults,
    releases,
    replies,
    siege,
    silent_hosts,
    slow_parts,
    soak,
    store_faults,
    surroundings,
    versions,
)
from tests.chaos.world import World


@dataclass(frozen=True)
class Scenario:
    """A fault to inject, and the behaviour expected in response.

    Attributes:
        name: description of the fault. It states no size that depends on the `Scale`: the run reports those.
        expected: what must hold in addition to the delivery guarantees that every scenario checks.
        run: function that injects the fault, waits for all jobs and makes the scenario's own checks.
    """

    name: str
    expected: str
    run: Callable[[World], None]


_SILENCE: Final = "On the other hosts, answers pause for at most 20 s, and no call fails"
_STRAGGLER: Final = "The P95 is at most the usual one plus twice that worker's time for a job; only it is named"
_FEW_TIMEOUTS: Final = "At most 3 % of the calls time out"

SCENARIOS: Final[dict[int, Scenario]] = {
    1: Scenario(
        "Workers are killed at random (SIGKILL)",
        "Each kill causes at most one prefetch of repeated inferences",
        crashes.kills_at_random,
    ),
    2: Scenario(
        "A worker is killed between delivery and acknowledgement",
        "Inferences and replies match the table of crash points",
        crashes.kills_at_each_point,
    ),
    3: Scenario(
        "Workers are replaced one by one (SIGTERM)",
        "No inference is repeated, and each exits with 0 within the grace period",
        crashes.rolling_replacement,
    ),
    4: Scenario("A worker freezes (SIGSTOP)", "The other workers take over its jobs", crashes.frozen_worker),
    5: Scenario(
        "The broker freezes (SIGSTOP)",
        "Workers notice, and consume again soon after it resumes",
        broker_faults.frozen_broker,
    ),
    6: Scenario("The broker is restarted, and killed", "Workers consume again", broker_faults.restarted_broker),
    7: Scenario(
        "The broker closes all connections repeatedly",
        "No file descriptors or tasks leak",
        broker_faults.closed_connections,
    ),
    8: Scenario(
        "The network drops packets, resets connections, or slows to 1 Mbit/s",
        "Workers consume again",
        network_faults.bad_network,
    ),
    9: Scenario(
        "The connection is cut within a publish or an acknowledgement",
        "Workers consume again",
        network_faults.cut_at_every_byte,
    ),
    10: Scenario("The broker raises its memory alarm", "The workers' memory does not grow", broker_faults.memory_alarm),
    11: Scenario(
        "The job queue is deleted and declared again",
        "Only the jobs in the deleted queue are lost",
        broker_faults.deleted_queue,
    ),
    12: Scenario(
        "Redis fails in several ways",
        "Consumption pauses, and no job gets another's result",
        store_faults.redis_away,
    ),
    13: Scenario("A poison message crashes the worker", "Only that job is dead-lettered", crashes.deadly_job),
    14: Scenario(
        "The reply queue or the client is gone",
        "The job is acknowledged and counted, and is not redelivered",
        replies.nobody_listens,
    ),
    15: Scenario(
        "The registry is down at start-up and at a reload",
        "The last known model version serves",
        registry_faults.registry_down,
    ),
    16: Scenario("The system clock jumps", "Jobs are unaffected", clock.clock_jumps),
    17: Scenario(
        "The disk is full during a model download",
        "The current version keeps serving, and the cause is reported",
        registry_faults.disk_full,
    ),
    18: Scenario(
        "The leader of a quorum queue is killed",
        "A new leader is elected, and workers consume again",
        cluster_faults.killed_leader,
    ),
    19: Scenario(
        "The password, CA or host name is wrong, or TLS is missing",
        "The worker never becomes ready, and logs the cause",
        access.wrong_access,
    ),
    20: Scenario(
        "The job queue reaches its size limit",
        "New jobs are rejected, but replies still flow",
        broker_faults.full_queue,
    ),
    21: Scenario(
        "Mixed jobs run at 70 % load (soak test)",
        "Memory, task count and latency stay level",
        soak.soak,
    ),
    22: Scenario(
        "Jobs demand all memory while connections break", "Memory stays within its budget", hostile.everything_at_once
    ),
    23: Scenario(
        "Small jobs arrive among very large ones",
        "The small jobs' wait is bounded",
        hostile.neighbours_of_large_jobs,
    ),
    24: Scenario(
        "One publisher's results would fill Redis",
        "Redis stays writable, and other publishers are served",
        hostile.fills_the_store,
    ),
    25: Scenario(
        "The Redis primary is demoted to a replica",
        "Workers notice, and consume again",
        failover.primary_becomes_replica,
    ),
    26: Scenario("A Redis failover loses writes", "No job gets another's result", failover.failover_with_lost_writes),
    27: Scenario(
        "Redis is configured to evict keys", "Workers refuse to use it, and log the cause", failover.evicting_store
    ),
    28: Scenario(
        "Redis is slow under heavy load", "Jobs take longer, but none fails", failover.slow_store_at_full_load
    ),
    29: Scenario("The broker's consumer_timeout expires", "No job reaches the delivery limit", limits.consumer_timeout),
    30: Scenario(
        "The worker loses its permission to publish", "No job reaches the delivery limit", limits.may_not_publish
    ),
    31: Scenario(
        "A dead letter's headers exceed a frame size of 8 KiB", "Headers are dropped until it fits", limits.small_frames
    ),
    32: Scenario("Five workers start at once", "All serve the same version", versions.cold_start_of_five),
    33: Scenario(
        "The production version is deleted from the registry",
        "The loaded version keeps serving",
        versions.deleted_version,
    ),
    34: Scenario("A model file changes between downloads", "The digest check rejects it", versions.changed_artifact),
    35: Scenario(
        "The disk of the state directory is full",
        "A starting worker still serves, and logs the problem",
        versions.kept_disk_full,
    ),
    36: Scenario(
        "Jobs arrive that all differ", "Memory and the number of metric series stay level", hostile.no_two_alike
    ),
    37: Scenario(
        "A model hangs or demands 100 GB during validation", "It is rejected in bounded time", versions.deadly_proofs
    ),
    38: Scenario("SIGTERM arrives during start-up", "The worker exits with 0", surroundings.ended_while_starting),
    39: Scenario(
        "The trace collector never answers", "The worker exits within the grace period", surroundings.silent_collector
    ),
    40: Scenario("The events exchange is deleted", "Workers declare it again", broker_faults.deleted_exchange),
    41: Scenario(
        "A publisher with valid credentials is hostile",
        "Other publishers are served, and servers stay within their limits",
        siege.siege,
    ),
    42: Scenario("A model artifact is huge", "It is rejected, and memory does not grow", versions.huge_artifact),
    43: Scenario(
        "Workers of two releases share a queue",
        "Both return the same bytes for a stored outcome",
        releases.two_releases,
    ),
    44: Scenario("Sentinel: the primary is killed", "Every job is answered", redis_groups.sentinel_primary_killed),
    45: Scenario("Sentinel: the primary freezes", "Every job is answered", redis_groups.sentinel_primary_frozen),
    46: Scenario(
        "Sentinel: an operator starts a failover",
        "Less than 2 s of stored results are lost",
        redis_groups.planned_failover,
    ),
    47: Scenario("Redis Cluster: a primary is killed", "Every job is answered", redis_groups.cluster_primary_killed),
    48: Scenario("Redis Cluster: slots move to a new primary", "No stored result is lost", redis_groups.slots_moved),
    49: Scenario(
        "Each of three brokers is killed in turn", "Jobs and promotions continue", lost_brokers.each_broker_killed
    ),
    50: Scenario(
        "Each of three hosts loses power in turn, and the first once more", _SILENCE, silent_hosts.each_host_loses_power
    ),
    51: Scenario("One of three hosts is cut off, but keeps running", _SILENCE, silent_hosts.host_is_cut_off),
    52: Scenario(
        "Redis Cluster: one of three hosts loses power", _SILENCE, silent_hosts.host_of_a_redis_cluster_loses_power
    ),
    53: Scenario(
        "Callers offer up to 300 % of a worker's capacity",
        "80 % of the capacity is answered in time; one timeout later, the P95 is under 500 ms",
        slow_parts.overload,
    ),
    54: Scenario("One of three workers becomes 20 times slower", _STRAGGLER, balance.slow_worker),
    55: Scenario("One of three workers has a link of 5 Mbit/s", _STRAGGLER, balance.worker_behind_a_thin_link),
    56: Scenario("One program keeps 40 calls going", "Another caller's P95 is under 1.5 s", slow_parts.greedy_caller),
    57: Scenario("A job of 4 MB is sent over 0.5 Mbit/s", "It arrives once, and is answered", slow_parts.thin_uplink),
    58: Scenario("One job in ten costs 50 times as much", _FEW_TIMEOUTS, balance.unequal_jobs),
    59: Scenario("One of three workers rejects all jobs", "It gets at most 40 % of them", balance.rejecting_worker),
    60: Scenario("Two of three machines are four times slower", _FEW_TIMEOUTS, balance.unequal_machines),
    61: Scenario(
        "One of three workers is frozen for 8 s in every 12", "The P95 is under 500 ms", balance.freezing_worker
    ),
    62: Scenario(
        "HTTP callers offer up to 300 % of a worker's capacity",
        "80 % of the capacity is answered in time, also if callers hang up; the rest is refused",
        gateway_overload.overload,
    ),
    63: Scenario(
        "Callers offer up to 300 % of the capacity of a worker with a batching window of 20 ms",
        "80 % of the capacity is answered in time; one timeout later, the P95 is under 500 ms",
        partial(slow_parts.overload, HEIMDALL_MAX_WAIT_MS="20"),
    ),
    64: Scenario(
        "HTTP callers offer up to 300 % of the capacity of a worker with a batching window of 20 ms",
        "80 % of the capacity is answered in time, also if callers hang up; the rest is refused",
        partial(gateway_overload.overload, HEIMDALL_MAX_WAIT_MS="20"),
    ),
    65: Scenario(
        "A broker with a provider's limits gets ordinary, bad and large jobs",
        "No session is lost, and the ordinary jobs' P95 is under 500 ms",
        hosted.providers_defaults,
    ),
}

QUICK: Final = (1, 2, 5, 7, 12, 14)
"""Numbers of the scenarios that `--quick` runs."""
