"""Messages between the benchmark and its load generator, which is a separate process."""

from dataclasses import dataclass, field
from typing import Final

REPLY_TO: Final = "amq.rabbitmq.reply-to"
STEADY_FROM: Final = 0.25
"""The part of a load's time that passes before its rate is measured."""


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
    """

    at: list[float] = field(default_factory=list)
    errors: int = 0


@dataclass(slots=True)
class OpenLoop:
    """Result of a load at a constant rate.

    Attributes:
        jobs_per_s: rate of the answers.
        latencies_s: from the time when each job was due, so that a late generator hides no stall.
    """

    jobs_per_s: float
    latencies_s: list[float]
