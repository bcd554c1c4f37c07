"""Tests of the hooks with which the fault suite observes a worker and kills it at chosen points."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from redis._parsers.encoders import Encoder  # What packs commands for the connection.
from redis.connection import PythonRespSerializer

from tests.chaos.injection import ARMED, Point, arm, job_items, store_answers
from tests.chaos.workers import INJECTED
from tests.support.checkout import ROOT

KEY = "heimdall:result:a"


def packed(*commands: tuple[object, ...]) -> list[bytes]:
    """Encode Redis commands in the wire protocol."""
    serializer = PythonRespSerializer(6000, Encoder("utf-8", "strict", False).encode)
    return [piece for command in commands for piece in serializer.pack(*command)]


@pytest.mark.parametrize(
    ("commands", "answers"),
    [
        ([("SET", KEY, b"{}", "EX", 60, "NX", "GET")] * 3, 3),
        ([("EVALSHA", "0" * 40, 2, KEY, KEY, 60, b"{}", b"{}")], 1),
        ([("MGET", KEY, KEY)], 0),
        ([("SET", "heimdall:probe:x", b"1", "NX")], 0),
        ([("EVALSHA", "0" * 40, 1, "heimdall:suspect:a")], 0),
    ],
    ids=["one by one", "script", "look-up", "probe", "another script"],
)
def test_only_redis_commands_that_store_a_job_result_or_error_are_counted(
    commands: list[tuple[object, ...]], answers: int
) -> None:
    """Both SET and script calls on result keys are counted, while other commands are not."""
    assert store_answers(packed(*commands)) == answers


def test_only_model_inputs_with_one_receiver_are_counted_as_jobs() -> None:
    """Only model inputs with exactly one receiver are counted as jobs.

    This distinguishes the load generator's jobs from the inputs used to validate and warm up a model.
    """
    mask = np.array([[1, 0, 0, 0], [0, 0, 0, 0], [1, 1, 0, 0], [0, 0, 1, 0]], bool)
    assert job_items({"mask": mask}) == 2


@pytest.mark.parametrize(("named", "code"), [(Point.STORED, -9), (Point.INFERRED, 0)])
def test_process_is_killed_only_at_the_point_named_in_the_trigger_file(tmp_path: Path, named: Point, code: int) -> None:
    """The process dies at the point named in the trigger file, and deletes that file first."""
    armed = tmp_path / "armed"
    arm(armed, named)
    text = f"from tests.chaos.injection import Death, Point; Death({str(armed)!r}).at(Point.STORED)"
    assert subprocess.run([sys.executable, "-c", text], cwd=ROOT, check=False).returncode == code
    assert armed.exists() == (code == 0)


def test_only_worker_processes_are_patched(tmp_path: Path) -> None:
    """Other Python processes are unaffected by having the injection folder on their path."""
    env = {"PYTHONPATH": f"{INJECTED}:{ROOT}", ARMED: str(tmp_path / "armed")}
    text = "import asyncio; print(asyncio.StreamWriter.write.__module__)"
    done = subprocess.run([sys.executable, "-c", text], env=env, check=True, capture_output=True, text=True)
    assert done.stdout.strip() == "asyncio.streams"
