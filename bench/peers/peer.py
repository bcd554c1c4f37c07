"""Describe a competing framework (peer) to the benchmark: how to install it, start it and encode its jobs."""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, Self

from bench.claims.urls import is_claim_list
from bench.peers.environment import VENVS, PeerUnavailable, install
from bench.recipe import RawJob
from heimdall.wire.job import JSON_CONTENT_TYPE, SIGMF_CONTENT_TYPE

__all__ = ["Command", "Peer", "PeerUnavailable", "RunSettings", "Wire"]

ROOT: Final = Path(__file__).resolve().parents[2]
DIRECTORY: Final = Path(__file__).resolve().parent


class Wire(NamedTuple):
    """A job encoded as an AMQP message.

    Attributes:
        properties: message properties. The publisher adds `reply_to` and `correlation_id`.
    """

    body: bytes
    headers: dict[str, Any]
    properties: dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class RunSettings:
    """The settings of a benchmark run, which are the same for every framework.

    Attributes:
        queue: an existing queue; peers declare nothing.
        events_exchange: an existing exchange.
        model: ONNX file with an embedded contract.
        max_batch: maximum number of jobs in one ONNX run.
        window_ms: maximum time for a batch to fill.
        threads: threads of one ONNX run.
        processes: number of computing processes. A queue consumer is started this many times.
    """

    amqp_url: str
    redis_url: str
    queue: str
    events_exchange: str
    model: Path
    max_batch: int = 32
    window_ms: float = 5.0
    threads: int = 1
    processes: int = 1

    @classmethod
    def from_environment(cls) -> Self:
        """Read the settings from the environment variables of a framework's process."""
        env = os.environ
        return cls(
            amqp_url=env["AMQP_URL"],
            redis_url=env["REDIS_URL"],
            queue=env["QUEUE"],
            events_exchange=env["EVENTS_EXCHANGE"],
            model=Path(env["MODEL"]),
            max_batch=int(env["MAX_BATCH"]),
            window_ms=float(env["WINDOW_MS"]),
            threads=int(env["THREADS"]),
            processes=int(env["PROCESSES"]),
        )

    @property
    def prefetch(self) -> int:
        """The AMQP prefetch count, which is four times the batch size, as in Heimdall's worker.

        This allows one batch to fill while two are computed and one is being completed.
        """
        return 4 * self.max_batch

    @property
    def window_s(self) -> float:
        """Maximum time for a batch to fill, seconds."""
        return self.window_ms / 1000

    def environment(self) -> dict[str, str]:
        """Return these settings as environment variables for a framework's processes."""
        return {
            "AMQP_URL": self.amqp_url,
            "REDIS_URL": self.redis_url,
            "QUEUE": self.queue,
            "EVENTS_EXCHANGE": self.events_exchange,
            "MODEL": str(self.model.resolve()),
            "MAX_BATCH": str(self.max_batch),
            "WINDOW_MS": f"{self.window_ms:g}",
            "THREADS": str(self.threads),
            "PROCESSES": str(self.processes),
            "PYTHONPATH": str(ROOT),
            "PYTHONUNBUFFERED": "1",
            # Numerical libraries must not start their own threads: every subject computes features in one thread.
            "OMP_NUM_THREADS": "1",
            "OPENBLAS_NUM_THREADS": "1",
        }


@dataclass(frozen=True, slots=True)
class Command:
    """A command that starts one process. The process must print `ready` once it accepts jobs.

    Attributes:
        env: variables in addition to the current environment.
    """

    name: str
    argv: tuple[str, ...]
    env: Mapping[str, str]


def as_published(job: RawJob) -> Wire:
    """Encode a job in Heimdall's format, with the samples in the message body and the metadata in a header."""
    if not job.sigmf:
        return Wire(job.body, {}, {"message_id": job.job_id, "content_type": JSON_CONTENT_TYPE})
    sigmf = job.sigmf.decode() if isinstance(job.sigmf, bytes) else job.sigmf
    properties = {"message_id": job.job_id, "content_type": SIGMF_CONTENT_TYPE}
    if is_claim_list(job.body):
        return Wire(b"", {"sigmf": sigmf, "claim": job.body.decode()}, properties)
    return Wire(job.body, {"sigmf": sigmf}, properties)


@dataclass(frozen=True, slots=True, kw_only=True)
class Peer:
    """A competing framework against which Heimdall is benchmarked.

    Attributes:
        kind: `queue` if it consumes jobs itself, `serving` if it is an HTTP server behind the bridge.
        settings: its settings and the reasons for them, for the report.
        start: creates its commands.
        encode: converts a job to the peer's own format; called by the publisher.
    """

    name: str
    kind: Literal["queue", "serving"]
    settings: Mapping[str, str]
    start: Callable[[Peer, RunSettings], Sequence[Command]] = field(repr=False)
    encode: Callable[[RawJob], Wire] = field(default=as_published, repr=False)

    @property
    def directory(self) -> Path:
        """The directory with the peer's requirements and program."""
        return DIRECTORY / self.name

    @property
    def venv(self) -> Path:
        """The peer's virtual environment, created by `install`."""
        return VENVS / self.name

    @property
    def module(self) -> str:
        """The dotted module name of the peer's directory."""
        return f"{__package__}.{self.name}"

    def program(self, name: str) -> str:
        """Return the path of an executable in the framework's virtual environment."""
        return str(self.venv / "bin" / name)

    def install(self) -> None:
        """Create the framework's virtual environment if it does not exist.

        Raises:
            PeerUnavailable: the installation failed.
        """
        install(self.venv, self.directory / "requirements.txt")

    def commands(self, settings: RunSettings) -> Sequence[Command]:
        """Return the peer's commands in starting order. Each starts when the previous one is ready."""
        return self.start(self, settings)
