"""`heimdall top` computes its table from two readings of a worker's metrics."""

import math

import pytest
from prometheus_client import CollectorRegistry, Histogram
from prometheus_client.parser import text_string_to_metric_families
from typer.testing import CliRunner

from heimdall.wire.control import CommandReply, ReceiverFigures
from heimdall_apps.cli.commands.top import cli
from heimdall_apps.cli.commands.top.cli import app
from heimdall_apps.cli.commands.top.figures import figures, histogram_quantile, read_metrics
from heimdall_apps.cli.commands.top.receivers import merged, titled
from heimdall_apps.cli.commands.top.sources import View, _joined
from worker.telemetry.metrics import Metrics


def reading(metrics: Metrics, at: float):
    """Render the metrics and parse them as a scrape taken at time `at`."""
    return read_metrics(metrics.render().decode(), at)


@pytest.mark.parametrize("option", ["--worker", "--management-url"])
@pytest.mark.parametrize(
    "url", ["127.0.0.1:8080", "amqp://me:secret@host", "http://me:secret@host:port", "http://", ""]
)
def test_invalid_http_url_is_rejected(option: str, url: str) -> None:
    """An invalid URL is rejected without being echoed, because it may contain a password."""
    ran = CliRunner().invoke(app, ["--once", option, url], env={"COLUMNS": "200"})
    assert (ran.exit_code, option in ran.stderr, "secret" in ran.stderr) == (2, True, False)


@pytest.mark.parametrize(("arguments", "code"), [([], 0), (["--once"], 130)])
def test_ctrl_c_exits_cleanly_except_in_single_shot_mode(
    monkeypatch: pytest.MonkeyPatch, arguments: list[str], code: int
) -> None:
    """Ctrl-C ends the live display with code 0, but an interrupted `--once` exits with 130."""

    async def interrupted(*_: object, **__: object) -> bool:
        raise KeyboardInterrupt

    monkeypatch.setattr(cli, "_watch", interrupted)
    assert CliRunner().invoke(app, arguments).exit_code == code


def test_worker_statistics_are_computed_from_two_scrapes() -> None:
    """Two scrapes give the job and error rates, the p95 latency and the served versions."""
    metrics = Metrics()
    metrics.worker.labels("w-1").set(1)
    metrics.model.labels("heimdall", "7", "production").set(1)
    metrics.consuming.set(1)
    metrics.in_flight.set(3)
    metrics.jobs.labels("result").inc(1000)
    before = reading(metrics, 10.0)
    metrics.jobs.labels("result").inc(30)
    metrics.jobs.labels("error").inc(10)
    for _ in range(30):
        metrics.job.labels("7").observe(0.015)
    found = figures(before, reading(metrics, 12.0))
    assert (found.jobs_per_s, found.errors_per_s, found.in_flight) == (20.0, 5.0, 3)
    assert (dict(found.serving), found.consuming, found.name) == ({"production": "7"}, True, "w-1")
    assert 10 < found.p95_ms <= 20


def test_control_reply_and_metrics_of_the_same_worker_are_shown_in_one_row() -> None:
    """A worker's reply and metrics are matched by instance name. Metrics without a reply get their own row."""
    answer = CommandReply(
        command_id="c", command="info", instance="w-1", ok=True, detail="", state="serving", serving=[]
    )
    measured = {}
    for name in ("w-1", "w-2"):
        metrics = Metrics()
        metrics.worker.labels(name).set(1)
        page = reading(metrics, 1.0)
        measured[f"http://{name}:8080"] = figures(page, page)
    rows = _joined({"w-1": answer}, measured)
    assert [(row.name, row.state) for row in rows] == [("w-1", "serving"), ("w-2", "takes none")]
    assert [row.measured for row in rows] == list(measured.values())


def test_multi_process_totals_get_their_own_row() -> None:
    """Metrics summed over several worker processes are shown in a separate row."""
    answers = {
        name: CommandReply(
            command_id="c", command="info", instance=name, ok=True, detail="", state="serving", serving=[]
        )
        for name in ("w-1", "w-2")
    }
    metrics = Metrics()
    for name in answers:
        metrics.worker.labels(name).set(1)
    page = reading(metrics, 1.0)
    rows = _joined(answers, {"http://w:8080": figures(page, page)})
    assert [(row.name, row.measured is None) for row in rows] == [
        ("w-1", True),
        ("w-2", True),
        ("http://w:8080", False),
    ]


def test_counter_reset_is_treated_as_a_restart() -> None:
    """If a counter has decreased, rates are computed from zero."""
    old, new = Metrics(), Metrics()
    for _ in range(50):
        old.jobs.labels("result").inc()
        old.job.labels("1").observe(20.0)
    new.jobs.labels("result").inc(4)
    new.job.labels("1").observe(0.015)
    found = figures(reading(old, 0.0), reading(new, 2.0))
    assert found.jobs_per_s == 2.0
    assert found.p95_ms < 30


def test_first_scrape_gives_no_rates() -> None:
    """A rate needs two readings."""
    metrics = Metrics()
    metrics.jobs.labels("result").inc(5)
    first = reading(metrics, 1.0)
    found = figures(first, first)
    assert (found.jobs_per_s, found.p95_ms) == (0.0, None)


def test_metrics_from_another_program_are_rejected() -> None:
    """Metrics of another program and non-metrics text both raise `ValueError`."""
    with pytest.raises(ValueError, match="this URL serves no Heimdall worker metrics"):
        read_metrics("up 1\n", 0.0)
    with pytest.raises(ValueError, match=r"."):
        read_metrics("<html>", 0.0)


def test_histogram_quantile_is_interpolated_within_its_bucket() -> None:
    """A quantile is interpolated linearly, and is capped at the last finite bucket bound."""
    assert histogram_quantile(0.5, {}) is None
    assert histogram_quantile(0.5, {1.0: 0.0, math.inf: 0.0}) is None
    assert histogram_quantile(0.5, {1.0: 0.0, 3.0: 4.0, math.inf: 4.0}) == 2.0
    assert histogram_quantile(0.95, {1.0: 1.0, 3.0: 2.0, math.inf: 100.0}) == 3.0


def test_histograms_are_summed_over_model_versions() -> None:
    """The histogram buckets of different model versions are added together."""
    registry = CollectorRegistry()
    histogram = Histogram("h", "", ["version"], buckets=(1.0, 2.0), registry=registry)
    histogram.labels("1").observe(0.5)
    histogram.labels("2").observe(1.5)
    text = Metrics().render().decode() + "".join(
        f'{s.name}{{le="{s.labels["le"]}",version="{s.labels["version"]}"}} {s.value}\n'
        for family in registry.collect()
        for s in family.samples
        if s.name == "h_bucket"
    )
    assert list(text_string_to_metric_families(text))
    assert read_metrics(text, 0.0).buckets("h") == {1.0: 1.0, 2.0: 2.0, math.inf: 2.0}


def test_receivers_of_two_models_are_not_merged_by_name():
    """The workers of one model are merged, and only the screen adds the model to a name."""

    def reply(model, **detects):
        unknown = dict.fromkeys(("takes_part", "excluded", "level_db", "residual_ns"))
        receivers = {
            name: ReceiverFigures(jobs=1, detects=share, faults={}, **unknown) for name, share in detects.items()
        }
        return CommandReply.model_construct(model=model, serving=[], receivers=receivers)

    fleet = merged([reply("uhf", rx1=1.0, rx2=1.0), reply("uhf", rx1=0.5), reply("vhf", rx1=0.0)])
    listed = View([], [], [], receivers=fleet).document()["receivers"]
    assert [(entry["receiver"], entry["model"], entry["detects"]) for entry in listed] == [
        ("rx1", "uhf", 0.75),
        ("rx1", "vhf", 0),
        ("rx2", "uhf", 1),
    ]
    assert list(titled(fleet)) == ["rx1 (uhf)", "rx1 (vhf)", "rx2"]
