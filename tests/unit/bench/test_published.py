"""Tables, plots and capacity estimates from a report."""

from pathlib import Path

import pytest

from bench.capacity import Costs, costs, model, need, needs
from bench.plots import draw
from bench.publish import BEGIN, END, combined, figures, summary
from bench.tables import markdown, show
from docs.markers import replaced
from tests.unit.bench.reports import report


def test_tables_show_every_part() -> None:
    """Each part of a report has its table, and failures are listed with the first line of their reason."""
    text = markdown(report())
    titles = ("Targets", "network: 1 receiver", "100 connections", "Rising", "Batching", "Cache", "Workers", "Cost of")
    for title in titles:
        assert f"**{title}" in text
    assert "- broken, network: no such package\n" in text
    assert "at line 3" not in text


def test_tables_of_a_partial_report() -> None:
    """Parts that are missing or failed have no table, and cause no error."""
    partial = report()
    for part in ("batching", "hits", "scale", "depth", "instructions"):
        del partial[part]
    partial["workloads"]["network"] = {"title": "", "body_bytes": 1, "sla": {"failed": "gone"}}
    assert markdown(partial).count("**") == 2


def test_an_unanswered_lone_job_leaves_the_other_figures() -> None:
    """A subject that did not answer a single job in time keeps its throughput, and is named."""
    document = report()
    script = document["workloads"]["network"]["subjects"]["plain_script"]
    script |= {"idle_ms": None, "idle_unanswered": 2}
    text = markdown(document)
    assert "| plain_script (script) | 2,500 | 250 | 100 | - | 200 |" in text
    assert "- plain_script, network: a lone job was not answered within 30 s in 2 turns" in text


def test_terminal_shows_the_same(capsys: pytest.CaptureFixture[str]) -> None:
    """The terminal output has the same subjects and values."""
    show(report())
    shown = capsys.readouterr().out
    assert "plain_script" in shown
    assert "3,000" in shown


def test_every_plot_is_drawn(tmp_path: Path) -> None:
    """A complete report gives four plots, an empty one none."""
    assert [path.read_bytes()[:4] for path in draw(report(), tmp_path)] == [b"\x89PNG"] * 4
    assert draw({"workloads": {}}, tmp_path) == []


def test_costs_are_the_medians() -> None:
    """They come from the report, and are missing if the worker was not measured."""
    found = costs(report(), "network")
    assert found is not None
    assert (found.worker_us, found.broker_us, found.stored_bytes, found.receivers) == (200.0, 100.0, 6000, 7)
    assert costs(report(), "tiny") is None


def test_need_is_arithmetic() -> None:
    """A thousand receivers, ten per job, two fixes per second: 200 jobs per second."""
    job = Costs("any", 10, 2**20, 100.0, 7000.0, 3500.0, 700.0, 2**20, 150.0)
    found = need(job, 1000, 2.0, prefetch=128, ttl_s=1024.0)
    assert found.jobs_per_s == 200.0
    assert found.workers == 3
    assert found.worker_cores == pytest.approx(2.0)
    assert found.broker_cores == pytest.approx(1.0)
    assert found.store_cores == pytest.approx(0.2)
    assert found.ingress_mib_s == pytest.approx(200.0)
    assert found.held_gib == pytest.approx(3 * 128 / 1024)
    assert found.stored_gib == pytest.approx(200.0)


def test_capacity_tables_have_a_row_per_workload() -> None:
    """Workloads that were not measured have no row."""
    assert [row[0] for row in model(report()).rows] == ["network"]
    assert needs(report(), 1000, 5.0).rows[0][1] == "714"


def test_published_figures_replace_the_old_ones() -> None:
    """Only the text between the marks changes, however often it is done."""
    page = f"before\n{BEGIN}\nold\n{END}\nafter\n"
    once = replaced(page, BEGIN, END, "new")
    assert once == f"before\n{BEGIN}\n\nnew\n{END}\nafter\n"
    assert replaced(once, BEGIN, END, "new") == once
    with pytest.raises(ValueError, match="no lines <!-- bench:begin -->"):
        replaced("nothing", BEGIN, END, "new")


def test_a_rerun_replaces_its_parts_and_is_named() -> None:
    """Targets are judged by the later run, even if it is worse, and the page shows its command and steal time."""
    first, rerun = report(), report()
    first["workloads"]["tiny"] = first["workloads"]["network"]
    rerun["command"] = ["bench", "--workloads", "network"]
    rerun["workloads"]["network"]["steal_percent"] = 1.5
    rerun["workloads"]["network"]["subjects"]["heimdall"]["drain"]["cpu_us"]["median"] = 500.0
    del rerun["workloads"]["network"]["sla"]
    text = markdown(combined(first, rerun))
    assert "| network success | ≥ 1 | 1.000 | yes |" in text
    assert "| tiny cpu_per_job_over_plain_script | ≤ 0.5 | 0.800 | no |" in text
    assert "| network cpu_per_job_over_plain_script | ≤ 0.8 | 2.000 | no |" in text
    assert "`python -m bench --workloads network`" in text.partition("Measured again")[2]
    assert "other machines: 1.5 %" in text


def test_summary_names_the_best_peers() -> None:
    """The README's table compares the worker with the fastest peer of each kind."""
    text = summary(report())
    assert "3,000 | 1,000 (fast) | 1,500 (http) | 200 µs | 0.80 of 250 µs" in text
    assert "Capacity model" in figures(report())
