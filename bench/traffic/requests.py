"""Messages between the benchmark and its load generator, which is a separate process."""

from dataclasses import dataclass, field
from typing import Final

REPLY_TO: Final = "amq.rabbitmq.reply-to"


@dataclass(frozen=True, slots=True)
class Address:
    """Destination of jobs.

    Attributes:
        queue: queue name; jobs are published to the default exchange.
        workload: name of the workload whose bodies are used.
        peer: name of the peer whose message format is used; empty = the project's own.
    """

    queue: str
    workload: str
    peer: str = ""


@dataclass(slots=True)
class Drained:
    """Received answers.

    Attributes:
        at: time of each answer, monotonic seconds, ascending.
        errors: number of answers that are not results.
        hits: number of answers from a cache.
    """

    at: list[float] = field(default_factory=list)
    errors: int = 0
    hits: int = 0


@dataclass(slots=True)
class OpenLoop:
    """Result of a load at a constant rate.

    Attributes:
        sent: number of published jobs.
        answered: number of jobs with a result.
        on_time: number of jobs answered before the end of the load.
        errors: number of answers that are not results.
        histogram: latencies from the scheduled time of a job to its answer, µs, encoded by `bench.latency`.
        late_p99_ms: delay of the load generator itself, which is part of the latencies.
        seconds: duration of the load.
    """

    sent: int
    answered: int
    on_time: int
    errors: int
    histogram: bytes
    late_p99_ms: float
    seconds: float
