"""Evaluate models on held-out samples with `heimdall evaluate`, through a real broker and worker."""

import json
import logging
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from examples.powder.model_file import campus_of
from examples.powder.recordings import write_recordings
from examples.powder.survey import Survey
from examples.training.model_file import read_contract
from heimdall.inference.model.files import file_digest
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.stack import Stack
from worker.rollout.registry.client import Registry

MODEL_NAME: Final = "powder"
REPORT: Final = "report.json"


class EvaluationFailed(RuntimeError):
    """An evaluation failed. The message says which one, and why."""


@dataclass(frozen=True)
class Run:
    """A model, and the power measurements on which to evaluate it.

    Attributes:
        name: name of its directory below `out`.
        model: the model file.
        survey: samples, with columns in the order of the model's slots.
        rows: indices of the samples to use.
    """

    name: str
    model: Path
    survey: Survey
    rows: Sequence[int]


def evaluate(stack: Stack, run: Run, out: Path, *, show: bool = False) -> str:
    """Register the model, send the samples to a worker that serves it, and write the report and plots.

    Args:
        stack: broker, Redis and registry.
        run: the model and its samples.
        out: directory for report and plots.
        show: whether to print the command's output, except the last line.

    Returns:
        The last line of `heimdall evaluate`.

    Raises:
        EvaluationFailed: a recording got no fix, or another model located it.
    """
    campus = campus_of(read_contract(run.model))
    with tempfile.TemporaryDirectory(prefix="heimdall-powder-") as directory:
        dataset = Path(directory)
        written = write_recordings(run.survey, campus, run.rows, dataset)
        left_out = len(run.rows) - written
        if left_out:
            print(f"{run.name}: {left_out} of {len(run.rows)} samples have fewer receivers than the model takes")
        if not written:
            raise EvaluationFailed(f"{run.name}: no sample has enough receivers of the model")
        with _served(stack, run.model):
            line = heimdall_evaluate([dataset], out, stack.broker.url, show=show)
    _check_model(out / REPORT, run.model)
    return line


@contextmanager
def _served(stack: Stack, model: Path) -> Iterator[None]:
    logging.getLogger("mlflow").setLevel(logging.WARNING)
    Registry(stack.tracking_uri, MODEL_NAME).register(model, alias="production")
    env = stack.worker_env() | {"HEIMDALL_MODEL_NAME": MODEL_NAME}
    with ServiceProcess([sys.executable, "-m", "worker"], env):
        yield


def heimdall_evaluate(datasets: Sequence[Path], out: Path, url: str = "", *, show: bool = False) -> str:
    """Run `heimdall evaluate`, and return the last line of its output.

    Args:
        datasets: directories of recordings, or reports to pool.
        out: directory for report and plots.
        url: URL of the broker; not needed for reports.
        show: whether to print its output, except the last line.

    Raises:
        EvaluationFailed: the command failed.
    """
    command = [sys.executable, "-m", "heimdall_apps.cli", "evaluate", *map(str, datasets), "--out", str(out)]
    environment = {**os.environ, "HEIMDALL_AMQP_URL": url} if url else None
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)  # noqa: S603 - ours
    if done.returncode:
        raise EvaluationFailed(f"heimdall evaluate ended with {done.returncode}:\n{done.stderr}{done.stdout}")
    *before, line = done.stdout.splitlines()
    if show:
        print("\n".join(before))
    return line


def _check_model(report: Path, model: Path) -> None:
    """Check that the results come from the expected model version.

    Another version may have been trained on the test data.
    """
    digests = {entry["digest"] for entry in json.loads(report.read_bytes())["models"]}
    expected = file_digest(model)
    if digests != {expected}:
        raise EvaluationFailed(f"{report}: answered by {sorted(digests)}, not by {model.name} ({expected}) alone")
