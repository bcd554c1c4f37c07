"""The software configurations (rows) of the compatibility matrix, and the test steps that each one runs."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from heimdall_apps.stack import store
from heimdall_apps.stack.errors import LocalStackError

STEPS: Final = ("demo", "test", "amqp10", "cluster")
OUT: Final = "out/matrix"
"""Folder for test reports, relative to the project's checkout inside the root file system."""
TEST_REPORT: Final = f"{OUT}/test.xml"
AMQP10_REPORT: Final = f"{OUT}/amqp10.xml"
CLUSTER_REPORT: Final = f"{OUT}/cluster/report.json"


@dataclass(frozen=True, slots=True)
class Step:
    """One test step, which is a command that runs in the project's checkout.

    Attributes:
        limit_s: time limit, seconds.
    """

    name: str
    command: str
    limit_s: float


@dataclass(frozen=True, slots=True)
class Row:
    """A configuration to test: one Debian release with either Redis or Valkey.

    Attributes:
        name: name in the table and in `ROOTS`.
        suite: Debian's code name.
        env: environment variables of all steps.
        amqp10: whether its RabbitMQ supports AMQP 1.0.
    """

    name: str
    suite: str
    env: dict[str, str] = field(default_factory=dict)
    amqp10: bool = True

    @property
    def store_program(self) -> str:
        """Program name of the Redis-compatible server."""
        return self.env.get(store.PROGRAM_VARIABLE, "redis-server")


_COMPILER: Final = "apt-get install -y --no-install-recommends gcc libc6-dev"
_AMQP10: Final = Step("amqp10", f"{_COMPILER} && make amqp10 PYTEST_ARGS=--junitxml={AMQP10_REPORT}", 1800)

ROWS: Final = (
    Row("bookworm", "bookworm", amqp10=False),
    Row("trixie", "trixie"),
    Row("forky", "forky"),
    Row("forky-valkey", "forky", {store.PROGRAM_VARIABLE: "valkey-server"}),
)


def steps(row: Row, pytest_args: str) -> tuple[Step, ...]:
    """Return a configuration's steps: the demo, the tests, the AMQP 1.0 tests, and the cluster fault scenarios.

    Args:
        row: the configuration to test.
        pytest_args: shell-quoted pytest arguments that select tests. If empty, all of `make test` runs.
    """
    servers = f".venv/bin/python -m deploy.local.apt rabbitmq-server {row.store_program}"
    return (
        Step("demo", f"make venv && {servers} && make demo", 1200),
        Step("test", _tests(pytest_args), 3600),
        *([_AMQP10] if row.amqp10 else []),
        Step("cluster", f".venv/bin/python -m tests.chaos --scenarios 18 --out {OUT}/cluster", 1200),
    )


def _tests(pytest_args: str) -> str:
    """Return the test command.

    If only some tests are selected, linters and type checks are skipped, as their results are the same on every system.
    """
    report = f"--junitxml={TEST_REPORT}"
    return (
        f"make venv && .venv/bin/pytest -q {report} {pytest_args}" if pytest_args else f"make test PYTEST_ARGS={report}"
    )


def chosen(names: Sequence[str]) -> list[Row]:
    """Return the configurations with the given names, or all configurations if no name is given.

    Raises:
        LocalStackError: a name is unknown.
    """
    known = {row.name: row for row in ROWS}
    unknown = [name for name in names if name not in known]
    if unknown:
        raise LocalStackError(f"ROOTS: {unknown[0]!r} must be one of {', '.join(known)}")
    return [known[name] for name in names or known]
