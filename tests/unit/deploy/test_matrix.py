"""`make matrix` without its roots: what is chosen, run, counted and written down."""

import json
import os
import time
import uuid
from pathlib import Path

import pytest

from deploy.local.matrix import inside, page, roots
from deploy.local.matrix.results import RowResult, StepResult, step_result, version_in
from deploy.local.matrix.rows import ROWS, STEPS, chosen, steps
from worker.stack import LocalStackError, store

JUNIT = """<testsuites><testsuite><testcase name="a"/><testcase name="b"><failure message="no"/></testcase>
<testcase name="c"><skipped message="no kubectl"/></testcase>
<testcase name="d"><skipped message="no kubectl"/></testcase>
<testcase name="e"><error message="setup"/></testcase></testsuite></testsuites>"""


@pytest.fixture
def namespaces() -> None:
    """Skip where this user may not mount."""
    if os.geteuid() != 0:
        pytest.skip("only root enters another system's files")


def result(code: int | None = 0, **changes: object) -> RowResult:
    """Of a row in which tests were skipped."""
    test = StepResult("test", code, 1.0, 7, 0, {"no kubectl": 2})
    fields = {"row": "trixie", "commit": "c0ffee", "partial": "", "versions": {"RabbitMQ": "4.0.5"}, "steps": (test,)}
    return RowResult(**fields | changes)


def test_rows_are_chosen_by_name() -> None:
    """All without a name; an unknown one is refused with those that there are."""
    assert chosen([]) == list(ROWS)
    assert [row.suite for row in chosen(["forky-valkey"])] == ["forky"]
    with pytest.raises(LocalStackError, match=r"'sid' must be one of bookworm, trixie"):
        chosen(["sid"])


def test_chosen_tests_are_run_alone() -> None:
    """Without lint and types, which say the same in each row; the steps are those that can be asked for."""
    commands = {step.name: step.command for step in steps(ROWS[1], "-k 'a or b'")}
    assert commands["test"].endswith(".venv/bin/pytest -q --junitxml=out/matrix/test.xml -k 'a or b'")
    assert tuple(commands) == STEPS
    assert next(step for step in steps(ROWS[1], "") if step.name == "test").command.startswith("make test ")


def test_a_step_that_is_run_again_takes_the_place_of_what_it_was() -> None:
    """The others stay, also those that failed."""
    failed = StepResult("test", 1, 1.0, 0, 1, {})
    demo = StepResult("demo", 0, 1.0, 1, 0, {})
    assert result().having(demo).having(failed).steps == (failed, demo)


def test_amqp_1_0_is_tested_where_it_is_spoken() -> None:
    """RabbitMQ 4 does."""
    assert [row.suite for row in ROWS if "amqp10" not in {step.name for step in steps(row, "")}] == ["bookworm"]


def test_what_is_not_valkey_is_redis(monkeypatch: pytest.MonkeyPatch) -> None:
    """The program of a row is the one that the local stack starts there."""
    for row in ROWS:
        monkeypatch.delenv(store.PROGRAM_VARIABLE, raising=False)
        for name, value in row.env.items():
            monkeypatch.setenv(name, value)
        assert store.program() == row.store_program


def test_tests_are_counted_with_the_reasons_of_skips(tmp_path: Path) -> None:
    """From what pytest writes."""
    (tmp_path / "test.xml").write_text(JUNIT)
    assert step_result("test", 1, 2.0, tmp_path / "test.xml") == StepResult("test", 1, 2.0, 1, 2, {"no kubectl": 2})


def test_scenarios_are_counted(tmp_path: Path) -> None:
    """From what the faults write."""
    (tmp_path / "report.json").write_text(json.dumps({"scenarios": [{"clean": True}, {"clean": False}]}))
    assert step_result("cluster", 1, 2.0, tmp_path / "report.json") == StepResult("cluster", 1, 2.0, 1, 1, {})


@pytest.mark.parametrize(("code", "failed"), [(0, 0), (2, 1), (None, 1)])
def test_without_a_report_the_exit_code_decides(tmp_path: Path, code: int | None, failed: int) -> None:
    """Also where tests never began."""
    assert step_result("test", code, 0.0, tmp_path / "missing.xml").failed == failed


def test_a_row_is_what_it_was_when_it_is_read_again(tmp_path: Path) -> None:
    """Kept between runs."""
    result().write(tmp_path)
    assert RowResult.read(tmp_path / "trixie.json") == result()


@pytest.mark.parametrize("broken", [result(1), result(None), result(steps=())])
def test_a_row_that_failed_did_not_pass(broken: RowResult) -> None:
    """By exit code, by time, or because nothing was run."""
    assert result().passed
    assert not broken.passed


@pytest.mark.parametrize(
    ("message", "version"), [("4.3.6\n", "4.3.6"), ("Redis server v=8.0.2 sha=0", "8.0.2"), ("not found", "?")]
)
def test_versions_are_found(message: str, version: str) -> None:
    """In what programs say of themselves."""
    assert version_in(message) == version


def test_the_table() -> None:
    """It shows rows and counts; a step that was not run or ran out of time says so."""
    found = page.table([result(None, partial="-k a")])
    assert found.startswith("| root |")
    assert "| trixie | 4.0.5 | ? | ? | not run | 7 passed, 2 skipped, timed out; only `-k a` | not run |" in found


def test_roots_lie_in_the_cache_unless_told_otherwise(monkeypatch: pytest.MonkeyPatch) -> None:
    """Never in the project."""
    monkeypatch.setenv("XDG_CACHE_HOME", "/var/cache")
    monkeypatch.delenv(roots.FOLDER_VARIABLE, raising=False)
    assert roots.folder() == Path("/var/cache/heimdall/roots")
    monkeypatch.setenv(roots.FOLDER_VARIABLE, "/elsewhere")
    assert roots.folder() == Path("/elsewhere")


def test_a_root_trusts_the_mirror_as_this_machine_does(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where this machine takes a frozen mirror, so does the root; hooks and the like are not copied."""
    program = tmp_path / "apt-config"
    lines = ['Acquire::http::Proxy "http://proxy:3128";', 'Acquire::Check-Valid-Until "false";', 'DPkg::Tools "x";']
    program.write_text("#!/bin/sh\n" + "".join(f"echo '{line}'\n" for line in lines))
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:/usr/bin:/bin")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    own = tmp_path / "etc/apt/apt.conf.d/90machine"
    own.parent.mkdir(parents=True)
    roots.configure(tmp_path)
    assert own.read_text().splitlines() == lines[:2]


def test_a_root_is_entered_and_left_without_a_trace(namespaces: None, tmp_path: Path) -> None:
    """Its process numbers are its own, and its mounts are not seen outside."""
    before = Path("/proc/mounts").read_text()
    command = 'test "$(cat /proc/self/comm)" = cat && echo pid $$ $WORD && exit 7'
    log = tmp_path / "log"
    code, _ = inside.run(Path("/"), str(tmp_path), command, {"WORD": "here"}, log=log, limit_s=30)
    assert (code, log.read_text().split()[2]) == (7, "here")
    assert int(log.read_text().split()[1]) < 20
    assert Path("/proc/mounts").read_text() == before


def test_what_takes_too_long_is_ended_with_all_that_it_started(namespaces: None, tmp_path: Path) -> None:
    """Also what it put into a session of its own."""
    mark = uuid.uuid4().hex
    command = f"setsid sh -c 'while :; do sleep 1; done' {mark} & touch begun; wait"
    code, _ = inside.run(Path("/"), str(tmp_path), command, {}, log=tmp_path / "log", limit_s=2)
    assert code is None
    assert (tmp_path / "begun").exists()
    while [entry for entry in Path("/proc").glob("[0-9]*/cmdline") if mark in _text(entry)]:
        time.sleep(0.01)  # The kernel ends what is left of a namespace after its first process.


def _text(entry: Path) -> str:
    try:
        return entry.read_bytes().decode(errors="replace")
    except OSError:
        return ""
