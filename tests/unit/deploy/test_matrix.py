"""Tests of `make matrix`, which runs the test suite on several Debian releases.

These tests do not build the releases' root file systems.
"""

import json
import os
import time
import uuid
from pathlib import Path

import pytest

from deploy.local.matrix import inside, page, roots
from deploy.local.matrix.results import RowResult, StepResult, step_result, version_in
from deploy.local.matrix.rows import ROWS, STEPS, chosen, steps
from heimdall_apps.stack import store
from heimdall_apps.stack.errors import LocalStackError

JUNIT = """<testsuites><testsuite><testcase name="a"/><testcase name="b"><failure message="no"/></testcase>
<testcase name="c"><skipped message="no kubectl"/></testcase>
<testcase name="d"><skipped message="no kubectl"/></testcase>
<testcase name="e"><error message="setup"/></testcase></testsuite></testsuites>"""


@pytest.fixture
def namespaces() -> None:
    """Skip the test unless it runs as root, which mounting requires."""
    if os.geteuid() != 0:
        pytest.skip("only root enters another system's files")


def result(code: int | None = 0, **changes: object) -> RowResult:
    """Build the result of a matrix row with seven passed and two skipped tests."""
    test = StepResult("test", code, 1.0, 7, 0, {"no kubectl": 2})
    fields = {"row": "trixie", "commit": "c0ffee", "partial": "", "versions": {"RabbitMQ": "4.0.5"}, "steps": (test,)}
    return RowResult(**fields | changes)


def test_rows_are_chosen_by_name() -> None:
    """All rows are selected by default, and an unknown name is rejected with a list of the valid names."""
    assert chosen([]) == list(ROWS)
    assert [row.suite for row in chosen(["forky-valkey"])] == ["forky"]
    with pytest.raises(LocalStackError, match=r"'sid' must be one of bookworm, trixie"):
        chosen(["sid"])


def test_pytest_is_run_instead_of_make_test_if_pytest_arguments_are_given() -> None:
    """If pytest arguments are given, pytest is run directly instead of `make test`.

    This skips the lint and type checks, which are the same in every row of the test matrix.
    """
    commands = {step.name: step.command for step in steps(ROWS[1], "-k 'a or b'")}
    assert commands["test"].endswith(".venv/bin/pytest -q --junitxml=out/matrix/test.xml -k 'a or b'")
    assert tuple(commands) == STEPS
    assert next(step for step in steps(ROWS[1], "") if step.name == "test").command.startswith("make test ")


def test_rerun_step_replaces_its_earlier_result() -> None:
    """Recording a step again overwrites its result and keeps the results of the other steps."""
    failed = StepResult("test", 1, 1.0, 0, 1, {})
    demo = StepResult("demo", 0, 1.0, 1, 0, {})
    assert result().having(demo).having(failed).steps == (failed, demo)


def test_amqp_1_0_step_runs_only_with_rabbitmq_4() -> None:
    """Bookworm, which ships RabbitMQ 3, is the only release without the AMQP 1.0 step."""
    assert [row.suite for row in ROWS if "amqp10" not in {step.name for step in steps(row, "")}] == ["bookworm"]


def test_row_environment_selects_redis_or_valkey(monkeypatch: pytest.MonkeyPatch) -> None:
    """The environment variables of a test matrix row select whether Redis or Valkey is started."""
    for row in ROWS:
        monkeypatch.delenv(store.PROGRAM_VARIABLE, raising=False)
        for name, value in row.env.items():
            monkeypatch.setenv(name, value)
        assert store.program() == row.store_program


def test_test_counts_and_skip_reasons_are_read_from_junit_xml(tmp_path: Path) -> None:
    """Passes, failures and skips are counted from pytest's JUnit report."""
    (tmp_path / "test.xml").write_text(JUNIT)
    assert step_result("test", 1, 2.0, tmp_path / "test.xml") == StepResult("test", 1, 2.0, 1, 2, {"no kubectl": 2})


def test_fault_scenarios_are_counted_from_their_report(tmp_path: Path) -> None:
    """Passed and failed scenarios are counted from the fault suite's JSON report."""
    (tmp_path / "report.json").write_text(json.dumps({"scenarios": [{"clean": True}, {"clean": False}]}))
    assert step_result("cluster", 1, 2.0, tmp_path / "report.json") == StepResult("cluster", 1, 2.0, 1, 1, {})


@pytest.mark.parametrize(("code", "failed"), [(0, 0), (2, 1), (None, 1)])
def test_step_without_a_report_is_judged_by_its_exit_code(tmp_path: Path, code: int | None, failed: int) -> None:
    """A step that wrote no report counts as one failure if it exited with an error or timed out."""
    assert step_result("test", code, 0.0, tmp_path / "missing.xml").failed == failed


def test_row_result_round_trips_through_json(tmp_path: Path) -> None:
    """A row's result can be saved and loaded again in a later run."""
    result().write(tmp_path)
    assert RowResult.read(tmp_path / "trixie.json") == result()


@pytest.mark.parametrize("broken", [result(1), result(None), result(steps=())])
def test_matrix_row_fails_if_a_step_fails_or_times_out_or_no_step_ran(broken: RowResult) -> None:
    """A row passes only if it ran at least one step and all its steps succeeded."""
    assert result().passed
    assert not broken.passed


@pytest.mark.parametrize(
    ("message", "version"), [("4.3.6\n", "4.3.6"), ("Redis server v=8.0.2 sha=0", "8.0.2"), ("not found", "?")]
)
def test_version_is_extracted_from_program_output(message: str, version: str) -> None:
    """The version number is parsed from a program's output, and is "?" if there is none."""
    assert version_in(message) == version


def test_table_shows_versions_counts_and_incomplete_steps() -> None:
    """The results table marks steps that were not run, timed out or ran only some tests."""
    found = page.table([result(None, partial="-k a")])
    assert found.startswith("| root |")
    assert "| trixie | 4.0.5 | ? | ? | not run | 7 passed, 2 skipped, timed out; only `-k a` | not run |" in found


def test_root_file_systems_default_to_the_user_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    """Root file systems are stored outside the project, in a folder that a variable can override."""
    monkeypatch.setenv("XDG_CACHE_HOME", "/var/cache")
    monkeypatch.delenv(roots.FOLDER_VARIABLE, raising=False)
    assert roots.folder() == Path("/var/cache/heimdall/roots")
    monkeypatch.setenv(roots.FOLDER_VARIABLE, "/elsewhere")
    assert roots.folder() == Path("/elsewhere")


def test_root_file_system_inherits_the_hosts_apt_download_settings(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Proxy and validity settings are copied from the host, but dpkg hooks are not."""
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


def test_command_runs_in_its_own_pid_and_mount_namespaces(namespaces: None, tmp_path: Path) -> None:
    """The command sees its own process ids, and its mounts are invisible to the host."""
    before = Path("/proc/mounts").read_text()
    command = 'test "$(cat /proc/self/comm)" = cat && echo pid $$ $WORD && exit 7'
    log = tmp_path / "log"
    code, _ = inside.run(Path("/"), str(tmp_path), command, {"WORD": "here"}, log=log, limit_s=30)
    assert (code, log.read_text().split()[2]) == (7, "here")
    assert int(log.read_text().split()[1]) < 20
    assert Path("/proc/mounts").read_text() == before


def test_timeout_kills_the_command_and_all_its_children(namespaces: None, tmp_path: Path) -> None:
    """Even a child that started its own session is killed when the time limit expires."""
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
