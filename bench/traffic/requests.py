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
        peer: name of the competing framework whose message format is used, or empty for Heimdall's format.
    """

    queue: str
    workload: str
    peer: str = ""


@dataclass(slots=True)
class Drained:
    """The arrival times and error count of the replies that the load generator received.

    Attributes:
        at: time of each answer, monotonic seconds, ascending.
        errors: number of error replies.
    """

    at: list[float] = field(default_factory=list)
    errors: int = 0
