"""Results of testing on one system: its software versions, and the passed, failed and skipped tests of each step."""

import json
import re
from collections import Counter
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Final, Self
from xml.etree import ElementTree as ET

TIMED_OUT: Final = "timed out"


@dataclass(frozen=True, slots=True)
class StepResult:
    """The result of one step of the compatibility tests, such as the demo or the test suite.

    Attributes:
        code: exit code, or None after the time limit.
        passed, failed: numbers of tests or scenarios. A step that has neither counts as a single test.
        skipped: number of skipped tests by reason.
    """

    name: str
    code: int | None
    seconds: float
    passed: int
    failed: int
    skipped: dict[str, int]


@dataclass(frozen=True, slots=True)
class RowResult:
    """The result of testing one configuration, which is saved between runs.

    Attributes:
        commit: the tested commit.
        versions: versions of RabbitMQ, the store (Redis or Valkey) and Python.
        partial: pytest arguments that selected some of the tests, or empty.
    """

    row: str
    commit: str
    partial: str
    versions: dict[str, str]
    steps: tuple[StepResult, ...]

    @property
    def passed(self) -> bool:
        """Whether at least one test step has run, and none has failed."""
        return bool(self.steps) and all(step.code == 0 for step in self.steps)

    @property
    def step(self) -> dict[str, StepResult]:
        """The step results, keyed by step name."""
        return {step.name: step for step in self.steps}

    def having(self, step: StepResult) -> Self:
        """Return a copy of these results in which one test step's result is added or replaced."""
        return replace(self, steps=tuple((self.step | {step.name: step}).values()))

    def write(self, folder: Path) -> None:
        """Save the result in a folder."""
        folder.mkdir(parents=True, exist_ok=True)
        (folder / f"{self.row}.json").write_text(json.dumps(asdict(self), indent=1, ensure_ascii=False) + "\n")

    @classmethod
    def read(cls, file: Path) -> Self:
        """Read a saved result."""
        document = json.loads(file.read_text(encoding="utf-8"))
        return cls(**document | {"steps": tuple(StepResult(**step) for step in document["steps"])})


def step_result(name: str, code: int | None, seconds: float, report: Path | None) -> StepResult:
    """Read a step's result from its JUnit XML or JSON report. If there is no report, use the step's exit code."""
    if report is None or not report.exists():
        return StepResult(name, code, seconds, int(code == 0), int(code != 0), {})
    passed, failed, skipped = _tests(report) if report.suffix == ".xml" else _scenarios(report)
    return StepResult(name, code, seconds, passed, failed, skipped)


def version_in(output: str) -> str:
    """Find a version number in a program's output; `?` if there is none."""
    found = re.search(r"\d+\.\d+(?:\.\d+)?", output)
    return found[0] if found else "?"


def _tests(report: Path) -> tuple[int, int, dict[str, int]]:
    cases = list(ET.parse(report).getroot().iter("testcase"))  # noqa: S314 - written by this project's tests
    skipped = Counter(_reason(node) for case in cases for node in case.findall("skipped"))
    failed = sum(case.find("failure") is not None or case.find("error") is not None for case in cases)
    return len(cases) - failed - skipped.total(), failed, dict(skipped)


def _reason(skipped: ET.Element) -> str:
    return " ".join((skipped.get("message") or "no reason").split())


def _scenarios(report: Path) -> tuple[int, int, dict[str, int]]:
    rows: list[dict[str, Any]] = json.loads(report.read_text(encoding="utf-8"))["scenarios"]
    clean = sum(bool(row["clean"]) for row in rows)
    return clean, len(rows) - clean, {}
