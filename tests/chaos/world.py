"""The environment in which a scenario starts workers, generates load and collects its results."""

import os
import random
import shutil
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

import redis

from heimdall_apps.stack.process import OwnedProcess
from tests.chaos import broker_side, gathering, injection, journal
from tests.chaos.jobs import Bodies
from tests.chaos.oracle import Answer, Evidence, Verdict, judge, recovery_s
from tests.chaos.rogue import PREFIX
from tests.chaos.site import Site
from tests.chaos.workers import WORKER, Fleet, Worker, wait_for

PREFETCH: Final = 128
GRACE_S: Final = 30.0
_STUCK_S: Final = 30.0
"""Seconds without progress after which jobs that have no outcome are considered lost."""
_STUCK_BROKEN_S: Final = 5.0
_SHOWN: Final = 160
_UNDER_WAY_S: Final = 3.0

Environ = Mapping[str, str]


@dataclass(frozen=True)
class Scale:
    """The size of a chaos test run.

    Attributes:
        jobs: minimum number of jobs per scenario.
        rate: jobs per second.
        quick: whether this is a quick run.
        soak_minutes: duration of the soak test.
    """

    jobs: int = 5000
    rate: float = 500.0
    quick: bool = False
    soak_minutes: float = 30.0

    def pick(self, quick: Any, full: Any) -> Any:
        """Return the argument `quick` if this is a `--quick` run, and the argument `full` otherwise.

        This is for pauses and background load. Choose the size of a fault with `World.size`, which reports it.
        """
        return quick if self.quick else full


@dataclass(frozen=True)
class Check:
    """The result of one check in a scenario: the measured value, its limit, and whether it passed."""

    what: str
    measured: str
    bound: str
    holds: bool


@dataclass
class World:
    """The servers, workers, load generators and results of one scenario.

    Attributes:
        amqp_url, redis_url: direct URLs of the servers.
        expected: the expected error code of each job that should fail.
        excluded: jobs that the scenario accounts for itself.
        checks: results of the scenario's own checks.
        sizes: how large the scenario's faults and load were, as phrases for the report.
        foreign: number of inferred items expected in addition to one per job, or None if unknown.
        dead: dead letters of the load generator's jobs.
        foreign_dead: dead letters of the hostile publisher's jobs.
        store_emptied: whether outcomes may be missing because the scenario emptied Redis.
        replies_lost: whether replies may be missing because the scenario dropped them or had no reply queue.
        events_lost: whether events may be missing because the scenario lost their queue.
    """

    site: Site
    scale: Scale
    directory: Path
    exits: ExitStack
    amqp_url: str
    redis_url: str
    broken: str = ""
    foreign: int | None = 0
    store_emptied: bool = False
    replies_lost: bool = False
    events_lost: bool = False
    expected: dict[str, str] = field(default_factory=dict)
    excluded: set[str] = field(default_factory=set)
    checks: list[Check] = field(default_factory=list)
    disturbances: list[tuple[float, float]] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    sizes: list[str] = field(default_factory=list)
    fleets: list[Fleet] = field(default_factory=list)
    journals: list[Path] = field(default_factory=list)
    rng: random.Random = field(default_factory=lambda: random.Random(20))
    verdict: Verdict | None = None
    recovery_s: float | None = None
    dead: list[tuple[str, str | None]] = field(default_factory=list)
    foreign_dead: list[tuple[str, str | None]] = field(default_factory=list)

    @property
    def items(self) -> Path:
        """The file in which workers log the number of job inputs in each inference run."""
        return self.directory / "items"

    @property
    def tracking_uri(self) -> str:
        """URI of this chaos scenario's private MLflow model registry."""
        return f"sqlite:///{self.directory}/mlflow.db"

    def size(self, phrase: str, quick: Any, full: Any) -> Any:
        """Return `quick` or `full` as `Scale.pick` does, and report it in the `{}` of `phrase`."""
        chosen = self.scale.pick(quick, full)
        self.report_size(phrase.format(chosen))
        return chosen

    def report_size(self, phrase: str) -> None:
        """Add a phrase to the scenario's size in the report, unless it is already there."""
        if phrase not in self.sizes:
            self.sizes.append(phrase)

    def inferred(self) -> int:
        """Return the number of job items that have been run through the model so far."""
        return sum(map(int, self.items.read_text().split())) if self.items.exists() else 0

    def fleet(
        self, count: int, *, argv: Sequence[str] = WORKER, wait: bool = True, env: Environ | None = None
    ) -> list[Worker]:
        """Start workers, supervised until the end of the scenario."""
        self.directory.mkdir(parents=True, exist_ok=True)
        environments = [
            {**self._environment(), **(env or {}), "HEIMDALL_INSTANCE": f"chaos-{len(self.fleets)}-{n}"}
            for n in range(count)
        ]
        fleet = Fleet(environments, argv)
        self.exits.callback(fleet.close)
        self.fleets.append(fleet)
        fleet.start(wait=wait)
        return fleet.workers

    def _environment(self) -> dict[str, str]:
        return {
            "HEIMDALL_AMQP_URL": self.amqp_url,
            "HEIMDALL_REDIS_URL": self.redis_url,
            "HEIMDALL_MLFLOW_TRACKING_URI": self.tracking_uri,
            "HEIMDALL_CONTROL_USERS": "guest",
            "HEIMDALL_CACHE_ENABLED": "false",  # A cached model output would hide a second inference.
            "HEIMDALL_GRACE_S": f"{GRACE_S:g}",
            injection.ITEMS: str(self.items),
            injection.BROKEN: self.broken,
            "MLFLOW_DISABLE_TELEMETRY": "true",
        }

    @contextmanager
    def load(
        self, *, rate: float = 0.0, jobs: int = 0, until_answered: bool = True, **options: object
    ) -> Iterator[OwnedProcess]:
        """Publish jobs for the duration of the `with` block.

        On exit, keep publishing until the broker has confirmed enough jobs, then wait for every job's result or error.
        """
        name = f"load{len(self.journals)}"
        directory = self.directory / name
        arguments = {"url": self.amqp_url, "directory": directory, "bodies": self.site.bodies, "prefix": name}
        arguments |= {"rate": rate or self.scale.rate, **options}
        if rate and rate != self.scale.rate:
            self.report_size(f"{rate:,.0f} jobs/s")
        argv = [sys.executable, "-m", "tests.chaos.load", *_words(arguments)]
        process = OwnedProcess(name, argv, os.environ, self.directory / f"{name}.log")
        self.journals.append(directory)
        process.start()
        self.exits.callback(process.stop)
        yield process
        confirmed = gathering.until_confirmed(process, directory, jobs or self.scale.jobs)
        if not confirmed:
            self.check("every publish is confirmed in the end", False, "no", "yes")
        if until_answered:
            gathering.until_answered(self.journals, self._has_end, _STUCK_BROKEN_S if self.broken else _STUCK_S)

    def replies(self) -> dict[str, list[Answer]]:
        """Return the replies received so far, keyed by job id."""
        return journal.read(*self.journals).replies

    def calm(self, seconds: float) -> None:
        """Let the system run for `seconds` without injecting another fault."""
        time.sleep(seconds)

    def silence(self, seconds: float) -> None:
        """Wait for in-flight jobs to finish, then check that no more replies arrive during the fault."""
        time.sleep(_UNDER_WAY_S)
        before = len(journal.answered(*self.journals))
        time.sleep(max(0.0, seconds - _UNDER_WAY_S))
        more = len(journal.answered(*self.journals)) - before
        self.check("answers meanwhile", more == 0, more, 0)

    def jittered(self, mean_s: float) -> None:
        """Wait for a random time."""
        time.sleep(self.rng.uniform(0.4, 1.6) * mean_s)

    def answers(self, more: int, timeout: float = 60.0) -> None:
        """Wait until the given number of further jobs have been answered. On timeout, record a failed check."""
        goal = len(journal.answered(*self.journals)) + more
        took = wait_for(lambda: len(journal.answered(*self.journals)) >= goal, timeout, 0.2)
        if took is None:
            self.check("jobs are answered again", False, "no", f"{more} within {timeout:g} s")

    @contextmanager
    def disturbance(self) -> Iterator[None]:
        """Record the start and end of a fault."""
        began = time.monotonic()
        try:
            yield
        finally:
            self.disturbances.append((began, time.monotonic()))

    def check(self, what: str, holds: bool, measured: object, bound: object) -> None:  # noqa: FBT001 - a fact
        """Record a check for the report, with its measured value, its limit and whether it passed."""
        text = f"{measured:.3g}" if isinstance(measured, float) else str(measured)
        self.checks.append(Check(what, text[:_SHOWN], str(bound), bool(holds)))

    def within(self, what: str, condition: Any, limit_s: float, patience_s: float = 60.0) -> None:
        """Check that a condition becomes true within a time limit."""
        took = wait_for(condition, max(limit_s, patience_s))
        shown = "never" if took is None else f"{took:.1f} s"
        self.check(what, took is not None and took <= limit_s, shown, f"≤ {limit_s:g} s")

    def stored(self, jobs: Iterable[str]) -> dict[str, Answer]:
        """Read the jobs' stored results and errors from Redis."""
        return gathering.stored(self.redis_url, Bodies.read(self.site.bodies), jobs)

    def _has_end(self, jobs: set[str]) -> set[str]:
        return self.stored(jobs).keys() | self.excluded

    def settle(self) -> Verdict:
        """Shut the workers down gracefully, then check what happened to each job against the delivery guarantees."""
        codes = [code for fleet in self.fleets for code in fleet.drain(GRACE_S + 5.0)]
        self.check("workers drain and exit with 0", codes == [0] * len(codes), codes, "all 0")
        gathering.until_recorded(self.journals)
        record = journal.read(*self.journals)
        letters = broker_side.dead_letters(self.amqp_url)
        self.dead = [letter for letter in letters if not letter[0].startswith(PREFIX)]
        self.foreign_dead = [letter for letter in letters if letter[0].startswith(PREFIX)]
        evidence = Evidence(
            confirmed=frozenset(record.confirmed),
            published=frozenset(record.published),
            stored=self.stored(record.published),
            replies=record.replies,
            events={job: keys for job, keys in record.events.items() if not job.startswith(PREFIX)},
            dead=self.dead,
            inferred=self.inferred(),
            left=broker_side.ready(self.amqp_url, broker_side.JOBS),
            excluded=frozenset(self.excluded),
            foreign=self.foreign,
            store_emptied=self.store_emptied,
            replies_lost=self.replies_lost,
            events_lost=self.events_lost,
        )
        self.verdict = judge(evidence, self.expected)
        self._check_promises(self.verdict)
        self.recovery_s = recovery_s(self.disturbances, record.answered_at)
        return self.verdict

    def _check_promises(self, verdict: Verdict) -> None:
        """Check the delivery guarantees that are not counted in the chaos report's one-line summary."""
        for what, jobs in (
            ("answered, not stored", verdict.unstored),
            ("stored, not answered", verdict.unanswered),
            ("without an event", verdict.untold),
        ):
            self.check(what, not jobs, f"{len(jobs)} {' '.join(jobs[:3])}".strip(), 0)
        if verdict.not_inferred is not None:
            self.check("results that no model computed", not verdict.not_inferred, verdict.not_inferred, 0)


def _words(options: Mapping[str, object]) -> list[str]:
    """Convert options to command-line arguments. A value of True becomes a bare flag."""
    named = {f"--{key.replace('_', '-')}": value for key, value in options.items()}
    return [option if value is True else f"{option}={value}" for option, value in named.items()]


@contextmanager
def world(site: Site, scale: Scale, name: str, broken: str = "") -> Iterator[World]:
    """Empty the servers and yield a fresh scenario environment. Its processes are stopped on exit."""
    directory = site.directory / name
    directory.mkdir()
    shutil.copy(site.registry, directory / "mlflow.db")
    broker_side.delete_queues(site.broker.url)
    with redis.Redis.from_url(site.store.url, socket_timeout=None) as client:  # Freeing a soak's outcomes takes long.
        client.flushall()
    with ExitStack() as exits:
        yield World(site, scale, directory, exits, site.broker.url, site.store.url, broken)
