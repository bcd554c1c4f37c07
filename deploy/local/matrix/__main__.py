"""`make matrix`: test each configuration in its own root file system. Requires root privileges on Debian.

Prints one summary line per configuration. The exit code is 0 only if every step succeeded. Steps that already succeeded
on this commit are not repeated.
"""

import argparse
import os
import sys
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from deploy.local.command import run_command
from deploy.local.matrix import inside, roots
from deploy.local.matrix.page import ROOT, table
from deploy.local.matrix.results import RowResult, StepResult, step_result, version_in
from deploy.local.matrix.rows import (
    AMQP10_REPORT,
    CLUSTER_REPORT,
    OUT,
    STEPS,
    TEST_REPORT,
    Row,
    Step,
    chosen,
    steps,
)
from heimdall_apps.stack.errors import LocalStackError

_KEPT: Final = ROOT / OUT
_REPORTS: Final = {"test": TEST_REPORT, "amqp10": AMQP10_REPORT, "cluster": CLUSTER_REPORT}
_VERSION_LIMIT_S: Final = 60.0


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command line."""
    parser = argparse.ArgumentParser(prog="python -m deploy.local.matrix", description=__doc__)
    parser.add_argument("rows", nargs="*", help="names of rows; default: all")
    parser.add_argument("--steps", nargs="+", choices=STEPS, default=STEPS, help="steps to run; default: all of a row")
    parser.add_argument("--pytest-args", default="", help="run pytest with these arguments instead of `make test`")
    parser.add_argument("--again", action="store_true", help="repeat steps that already succeeded on this commit")
    arguments = parser.parse_args(argv)
    return run_command(lambda: _run(chosen(arguments.rows), arguments))


def _run(rows: Sequence[Row], arguments: argparse.Namespace) -> int:
    if os.geteuid() != 0:
        raise LocalStackError("creating and entering the root directories needs root: run this as root")
    if roots.uncommitted(ROOT):
        print("uncommitted changes are not tested", file=sys.stderr)
    results = [_row(row, arguments) for row in rows]
    print(table(results))
    return 0 if all(result.passed for result in results) else 1


def _row(row: Row, arguments: argparse.Namespace) -> RowResult:
    root = roots.make(row.suite)
    roots.configure(root)
    commit = roots.copy_tree(ROOT, root)
    result = _kept(row, commit, arguments.pytest_args)
    for step in steps(row, arguments.pytest_args):
        before = result.step.get(step.name)
        if step.name not in arguments.steps:
            continue
        if before is not None and before.code == 0 and not arguments.again:
            print(f"{row.name}: {step.name}: already succeeded on this commit", flush=True)
            continue
        result = result.having(_step(row, root, step))
        result = replace(result, versions=_versions(row, root))
        result.write(_KEPT)
    return result


def _kept(row: Row, commit: str, pytest_args: str) -> RowResult:
    """Load the test results saved for one system configuration at this commit, or return empty results."""
    file = _KEPT / f"{row.name}.json"
    if file.exists():
        result = RowResult.read(file)
        if (result.commit, result.partial) == (commit, pytest_args):
            return result
    return RowResult(row.name, commit, pytest_args, {}, ())


def _step(row: Row, root: Path, step: Step) -> StepResult:
    print(f"{row.name}: {step.command} …", flush=True)
    log = _KEPT / row.name / f"{step.name}.log"
    report = root / roots.TREE / _REPORTS[step.name] if step.name in _REPORTS else None
    if report is not None:
        report.unlink(missing_ok=True)
    code, seconds = inside.run(root, f"/{roots.TREE}", step.command, row.env, log=log, limit_s=step.limit_s)
    result = step_result(step.name, code, seconds, report)
    print(f"{row.name}: {step.name}: code {code}, {result.passed} passed, {result.failed} failed, {seconds:.0f} s")
    return result


def _versions(row: Row, root: Path) -> dict[str, str]:
    commands = {
        "RabbitMQ": "/usr/lib/rabbitmq/bin/rabbitmqctl version",
        "store": f"{row.store_program} --version",
        "Python": ".venv/bin/python --version",
    }
    found = {name: version_in(_output(row, root, name, command)) for name, command in commands.items()}
    kind = "Valkey" if "valkey" in row.store_program else "Redis"
    return found | {"store": f"{kind} {found['store']}"}


def _output(row: Row, root: Path, name: str, command: str) -> str:
    log = _KEPT / row.name / f"version-{name}.log"
    inside.run(root, f"/{roots.TREE}", command, row.env, log=log, limit_s=_VERSION_LIMIT_S)
    return log.read_text(encoding="utf-8", errors="replace")


if __name__ == "__main__":
    sys.exit(main())
