"""`heimdall evaluate` and the POWDER example on made-up data, through real queues."""

import asyncio
import json
import re
import shlex
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import numpy as np
import pytest
from aio_pika.abc import AbstractIncomingMessage
from click.testing import Result
from matplotlib.figure import Figure
from typer.testing import CliRunner

from examples.powder.__main__ import main
from examples.powder.campus import DIRECTORY, FINAL
from examples.powder.model_file import campus_of
from examples.training.model_file import read_contract
from heimdall.evaluation.labels import Label
from heimdall.evaluation.report import evaluate as score
from heimdall.evaluation.report import write_report
from heimdall.evaluation.scenes import located
from heimdall.wire.geo import Point
from heimdall.wire.problems import ErrorCode
from heimdall.wire.result import LocalizationResult
from heimdall_apps.cli.main import app
from tests.support.checkout import ROOT
from tests.support.fake_worker import FakeWorker, batch_result, fake_worker, problem, result

Evaluate = Callable[..., Awaitable[Result]]
TURIN = [7.672, 45.044]
NORTH_DEG = 0.001
PAGE = ROOT / "docs/evaluation.md"


@pytest.fixture
async def worker(amqp_url: str) -> AsyncIterator[FakeWorker]:
    """Start a fake worker that answers every job with a position 111 m north of Torino and a sigma of 100 m."""

    def answer(message: AbstractIncomingMessage) -> LocalizationResult:
        place = {"latitude": TURIN[1] + NORTH_DEG, "longitude": TURIN[0]}
        return result(message.message_id or "", position=place, covariance_m2=[[1e4, 0.0], [0.0, 1e4]])

    async with fake_worker(amqp_url) as running:
        running.answer = answer
        yield running


@pytest.fixture
def evaluate(amqp_url: str) -> Evaluate:
    """Return a function that runs `heimdall evaluate` without blocking the test's event loop."""

    async def run(*arguments: object) -> Result:
        environment = {"HEIMDALL_AMQP_URL": amqp_url, "COLUMNS": "120"}
        line = ["evaluate", *map(str, arguments)]
        return await asyncio.to_thread(CliRunner().invoke, app, line, env=environment)

    return run


def record(directory: Path, name: str, *, samples: int = 1, **annotation: object) -> None:
    """Write a one-receiver recording with ground truth, split into `samples` batch windows."""
    directory.mkdir(exist_ok=True)
    described = {
        "core:datatype": "ci8",
        "core:sample_rate": 48_000,
        "core:version": "1.2.0",
        "core:geolocation": {"type": "Point", "coordinates": TURIN},
    }
    if samples > 1:
        described["heimdall:samples"] = [{"sample_start": 500 * n, "sample_count": 500} for n in range(samples)]
    truth = {"core:sample_start": 0, "heimdall:truth": {"type": "Point", "coordinates": TURIN}, **annotation}
    document = {"global": described, "captures": [{"core:sample_start": 0}], "annotations": [truth]}
    (directory / f"{name}.sigmf-meta").write_text(json.dumps(document))
    (directory / f"{name}.sigmf-data").write_bytes(bytes(1_000 * samples))


@pytest.fixture
def dataset(tmp_path: Path) -> Path:
    """Write four recordings in two blocks."""
    for number in range(4):
        record(tmp_path / "drives", f"drive-{number}", **{"heimdall:block": number % 2})
    return tmp_path / "drives"


async def test_evaluate_writes_a_summary_report_and_plots(
    evaluate: Evaluate, worker: FakeWorker, dataset: Path, tmp_path: Path
) -> None:
    """The command prints a summary, writes a report and plots, and never sends ground truth to the worker."""
    ran = await evaluate(dataset, "--out", tmp_path / "out")
    assert ran.exit_code == 0, ran.output
    # d² = 1.111² of every scene: within the 50 % ellipse (1.386), whose sigma is 100 m.
    assert ran.stdout.splitlines()[-1] == (
        "evaluate: n=4 median_m=111.1 p90_m=111.1 coverage50=1.000 coverage90=1.000 nll=11.666"
    )
    assert "bootstrap over 2 blocks" in ran.stdout
    assert "nan" not in ran.stdout.split()
    assert {path.name for path in (tmp_path / "out").iterdir()} == {
        "report.json",
        "errors.png",
        "pit.png",
        "error-map.png",
        "ellipse-map.png",
    }
    assert all("truth" not in str(job.headers["sigmf"]) for job in worker.jobs)


async def test_report_of_another_program_is_not_overwritten(evaluate: Evaluate, tmp_path: Path) -> None:
    """The command refuses before it reads a recording."""
    (tmp_path / "report.json").write_text('{"tests": 12}')
    ran = await evaluate(tmp_path, "--out", tmp_path)
    assert (ran.exit_code, "choose another folder" in " ".join(ran.output.split())) == (2, True)
    assert (tmp_path / "report.json").read_text() == '{"tests": 12}'


@pytest.mark.usefixtures("worker")
async def test_picture_of_another_program_is_not_overwritten(evaluate: Evaluate, dataset: Path, tmp_path: Path) -> None:
    """Earlier plots are replaced, also without their report. A report does not vouch for the pictures beside it."""
    out = tmp_path / "out"
    for _ in range(2):
        (out / "report.json").unlink(missing_ok=True)
        assert (await evaluate(dataset, "--out", out)).exit_code == 0
    (out / "errors.png").write_bytes(b"my own figure")
    ran = await evaluate(dataset, "--out", out)
    assert (ran.exit_code, "would overwrite errors.png, which" in " ".join(ran.output.split())) == (2, True)
    assert (out / "errors.png").read_bytes() == b"my own figure"


@pytest.fixture
def reports(tmp_path: Path) -> tuple[Path, Path]:
    """Return a report with fixes, and one without any."""
    fix = result("job", position={"latitude": TURIN[1] + NORTH_DEG, "longitude": TURIN[0]})
    label = Label(Point(coordinates=(TURIN[0], TURIN[1])), None)
    write_report(score([located("drive", 0, label, fix, fix.model)] * 4), ["drives"], tmp_path / "good.json")
    write_report(score([]), ["drives"], tmp_path / "empty.json")
    return tmp_path / "good.json", tmp_path / "empty.json"


async def test_run_without_a_fix_keeps_a_good_report_and_leaves_no_stale_plot(
    evaluate: Evaluate, reports: tuple[Path, Path], tmp_path: Path
) -> None:
    """Plots stay only beside the report that they show."""
    (good, empty), out = reports, tmp_path / "out"
    await evaluate(good, "--out", out)
    before = {path: path.read_bytes() for path in out.iterdir()}
    assert "keeps its earlier report" in (await evaluate(empty, "--out", out)).output
    assert {path: path.read_bytes() for path in out.iterdir()} == before
    (out / "report.json").unlink()
    await evaluate(empty, "--out", out)
    assert [path.name for path in out.iterdir()] == ["report.json"]


@pytest.mark.parametrize(("inches", "exit_code"), [((7, 4.2), 0), ((6.4, 4.8), 2)])
async def test_unmarked_plot_of_an_earlier_release_is_replaced(
    evaluate: Evaluate, reports: tuple[Path, Path], tmp_path: Path, inches: tuple[float, float], exit_code: int
) -> None:
    """A user's own figure of another size is not."""
    shutil.copy(reports[0], tmp_path / "report.json")
    Figure(figsize=inches).savefig(tmp_path / "errors.png", dpi=100)
    assert (await evaluate(reports[0], "--out", tmp_path)).exit_code == exit_code
    assert (b"Software\0Heimdall" in (tmp_path / "errors.png").read_bytes()) == (exit_code == 0)


async def test_saved_reports_are_re_evaluated_without_a_broker(evaluate: Evaluate, tmp_path: Path) -> None:
    """Saved reports can be evaluated together without publishing any jobs."""
    fix = result("job", position={"latitude": TURIN[1] + NORTH_DEG, "longitude": TURIN[0]})
    label = Label(Point(coordinates=(TURIN[0], TURIN[1])), None)
    write_report(score([located("drive", 0, label, fix, fix.model)] * 4), ["drives"], tmp_path / "report.json")
    reports = [tmp_path / "report.json"] * 2
    ran = await evaluate(*reports, "--url", "amqp://127.0.0.1:1/", "--fail-if", "n<8")
    assert ran.exit_code == 0, ran.output
    assert ran.stdout.splitlines()[-1].startswith("evaluate: n=8 median_m=111.1 ")
    as_json = await evaluate(*reports, "--json")
    assert as_json.exit_code == 0, as_json.output
    document = json.loads(as_json.stdout)
    assert len(document["scenes"]) == 8
    assert document["figures"]["median_m"]["value"] == pytest.approx(111.1, abs=0.1)


async def test_exit_code_is_1_when_a_failure_condition_is_met(
    evaluate: Evaluate, worker: FakeWorker, dataset: Path
) -> None:
    """A `--fail-if` condition that is met gives exit code 1.

    The condition and the measured value are printed on standard error. Conditions that are not met are not printed.
    """
    ran = await evaluate(dataset, "--fail-if", "coverage90<0.8", "--fail-if", "median_m > 100")
    assert ran.exit_code == 1
    assert "failed: median_m>100: median_m is 111.1" in ran.stderr
    assert "coverage90<0.8" not in ran.stderr


async def test_recording_without_a_fix_fails_the_evaluation(
    evaluate: Evaluate, worker: FakeWorker, dataset: Path
) -> None:
    """Recordings without a fix are listed and give exit code 1.

    Otherwise a model could improve its score by rejecting difficult recordings.
    """
    fine = worker.answer
    worker.answer = lambda message: (
        problem(message.message_id or "", ErrorCode.TOO_FEW_SAMPLES) if len(worker.jobs) == 2 else fine(message)
    )
    ran = await evaluate(dataset, "--concurrency", "1")
    assert ran.exit_code == 1
    assert "no fix: drive-1[0]: too_few_samples: what was wrong with it" in ran.stderr
    assert "evaluate: n=3 " in ran.stdout


async def test_each_window_of_a_batch_recording_is_scored_separately(
    evaluate: Evaluate, worker: FakeWorker, tmp_path: Path
) -> None:
    """A batch job with one fix and one error counts as two evaluation cases."""
    record(tmp_path / "batch", "tour", samples=2)
    worker.answer = lambda message: batch_result(message.message_id or "", 2)
    ran = await evaluate(tmp_path / "batch")
    assert ran.exit_code == 1
    assert "no fix: tour[1]: non_finite_iq" in ran.stderr
    assert "evaluate: n=1 median_m=0.0 " in ran.stdout


async def test_beacons_carry_each_scenes_ground_truth(evaluate: Evaluate, worker: FakeWorker, tmp_path: Path) -> None:
    """The windows of a batch recording have different positions, so each is a job. The evaluation is as usual."""
    record(tmp_path, "mast", **{"heimdall:truth_sigma_m": 12.5})
    record(tmp_path, "tour", samples=2)
    tour, places = json.loads((tmp_path / "tour.sigmf-meta").read_text()), [[-7.5, -45.25], [0.00001, 45.0]]
    tour["annotations"] = [
        {
            "core:sample_start": start,
            "core:sample_count": 500,
            "heimdall:truth": {"type": "Point", "coordinates": place},
        }
        for start, place in zip((0, 500), places, strict=True)
    ]
    (tmp_path / "tour.sigmf-meta").write_text(json.dumps(tour))
    ran = await evaluate(tmp_path, "--beacons", "--concurrency", "1", "--json")
    assert (ran.exit_code, "HEIMDALL_TRUTH_USERS" in ran.stderr) == (0, True), ran.output
    assert [json.loads(job.headers["truth"])["coordinates"] for job in worker.jobs] == [TURIN, *places]
    assert [job.headers.get("heimdall-truth-sigma-m") for job in worker.jobs] == ["12.5", None, None]
    assert {(job.user_id, len(job.body)) for job in worker.jobs} == {("guest", 1000)}
    scenes = json.loads(ran.stdout)["scenes"]
    assert [(scene["name"], scene["sample"]) for scene in scenes] == [("mast", 0), ("tour", 0), ("tour", 1)]


async def test_beacons_are_refused_if_no_worker_would_get_them(evaluate: Evaluate, dataset: Path) -> None:
    """The option must not be ignored."""
    for arguments in ([dataset, "--local"], [dataset, "--model", "builtin"], [dataset / "drive-0.sigmf-meta"]):
        ran = await evaluate(*arguments, "--beacons")
        assert (ran.exit_code, "--beacons " in ran.stderr) == (2, True)


@pytest.mark.slow
async def test_documented_commands_run(
    evaluate: Evaluate, worker: FakeWorker, dataset: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every `heimdall evaluate` command in docs/evaluation.md succeeds on a small data set."""
    monkeypatch.chdir(dataset.parent)
    commands = re.findall(r"^heimdall evaluate (.+)$", PAGE.read_text("utf-8"), re.MULTILINE)
    assert len(commands) == 3
    for command in commands:
        for name in re.findall(r"\S+/report\.json", command):
            shutil.copytree("out/evaluation", Path(name).parent)
        ran = await evaluate(*shlex.split(command))
        assert ran.exit_code == 0, ran.output


async def test_invalid_evaluation_input_is_rejected_before_any_job_is_sent(
    evaluate: Evaluate, worker: FakeWorker, dataset: Path
) -> None:
    """Missing ground truth, an invalid condition or a bad output path gives exit code 2."""
    ran = await evaluate(dataset, "--fail-if", "cov90<0.8")
    assert (ran.exit_code, "unknown metric 'cov90'" in ran.stderr) == (2, True)
    ran = await evaluate(dataset, "--out", dataset / "drive-0.sigmf-meta")
    assert (ran.exit_code, "--out " in ran.stderr) == (2, True)
    record(dataset, "unlabelled", **{"heimdall:truth": None})
    ran = await evaluate(dataset)
    assert (ran.exit_code, "unlabelled.sigmf-meta: no annotation with heimdall:truth" in ran.stderr) == (2, True)
    assert worker.jobs == []


async def test_unreachable_broker_exits_with_code_3(evaluate: Evaluate, dataset: Path) -> None:
    """`evaluate` uses the same exit code for an unreachable broker as the other commands."""
    ran = await evaluate(dataset, "--url", "amqp://127.0.0.1:1/", "--timeout", "0.5")
    assert ran.exit_code == 3
    assert "heimdall: " in ran.stderr


@pytest.mark.slow
def test_powder_example_evaluates_a_new_file_through_a_worker(
    amqp_url: str, redis_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """The POWDER example runs its committed model on a real worker, using synthetic power readings."""
    monkeypatch.setenv("HEIMDALL_TEST_AMQP_URL", amqp_url)
    monkeypatch.setenv("HEIMDALL_TEST_REDIS_URL", redis_url)
    monkeypatch.setenv(DIRECTORY, str(tmp_path / "absent"))
    campus, rng = campus_of(read_contract(FINAL)), np.random.default_rng(3)
    lines = [",".join(["timestamp", *campus.ids, "tx_x_coord", "tx_y_coord"])]
    for number in range(6):
        powers = rng.uniform(-95.0, -60.0, len(campus.ids))
        # The last has too few receivers, and is skipped with a message.
        powers[(4 if number == 5 else 12) :] = -101.0
        lines.append(",".join([f"t{number}", *map(str, powers), "40.766", "-111.841"]))
    (tmp_path / "unseen.csv").write_text("\n".join(lines))
    assert main(["--data", str(tmp_path / "unseen.csv"), "--out", str(tmp_path / "out")]) == 0
    reported = capfd.readouterr().out
    assert "1 of 6 samples have fewer receivers than the model takes" in reported
    assert reported.splitlines()[-1].startswith("evaluate: n=5 median_m=")
    assert json.loads((tmp_path / "out" / "report.json").read_bytes())["models"][0]["scenes"] == 5


def test_powder_example_is_skipped_when_its_data_set_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """If the POWDER data set is missing, the example prints a notice instead of failing.

    The data set is not distributed with the project.
    """
    monkeypatch.setenv(DIRECTORY, str(tmp_path))
    assert main([]) == 0
    assert "skipped" in capsys.readouterr().out
    assert main(["--data", str(tmp_path / "no.csv"), "--out", str(tmp_path)]) == 1
    assert "no.csv" in capsys.readouterr().err
