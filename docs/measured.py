"""Keep the headline figures in docs/measured.json, and make the tables of the README and the benchmarks from them.

`make load` and `make bench` write their parts of the file if they get `--publish`. The accuracies are what `make demo`
and `make kiwi` print.
"""

import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from textwrap import fill
from typing import Any, Final

from docs.markers import replaced

ROOT: Final = Path(__file__).resolve().parent.parent
FILE: Final = "docs/measured.json"
BEGIN: Final = "<!-- Generated from docs/measured.json by `python -m docs.generate`; do not edit. -->"
END: Final = "<!-- measured: end -->"
PROMISED_MS: Final = {"mean": 300, "P95": 500, "P99": 700}
MODELS: Final = {
    "narrow": "tiny model",
    "scene": "built-in model",
    "resnet": "ResNet-18",
    "resnet_int8": "quantised ResNet-18",
}
"""The published runs of `make load`: its default, and three workloads. `narrow` shows the service's own cost."""
RUNS: Final = 3
"""Number of runs whose median is published. Runs on a shared machine differ too much to rely on one."""
_BURST: Final = "queue, SigMF"
_BACKLOG: Final = "behind 1,500 jobs"
_UNMEASURED: Final = "not measured"
_PAGE_WIDTH: Final = 120
_THROUGHPUT: Final = {"builtin": "the built-in model and seven receivers", "resnet": "ResNet-18"}

Figures = Mapping[str, Any]


def read(root: Path = ROOT) -> dict[str, Any]:
    """Return the stored figures."""
    return dict(json.loads((root / FILE).read_text("utf-8")))


def publish(part: str, entries: Figures, root: Path = ROOT) -> None:
    """Replace some entries of one part of the stored figures, and update the pages."""
    figures = read(root)
    figures[part] |= entries
    (root / FILE).write_text(json.dumps(figures, indent=1, ensure_ascii=False) + "\n", "utf-8")
    for path, text in measured_pages(root):
        (root / path).write_text(text, "utf-8")


def measured_pages(root: Path = ROOT) -> Iterator[tuple[str, str]]:
    """Yield the path and the up-to-date text of each page that shows the figures."""
    figures = read(root)
    for path, text in {"README.md": _headlines(figures), "docs/benchmarks.md": _latencies(figures["load"])}.items():
        yield path, replaced((root / path).read_text("utf-8"), BEGIN, END, text)


def missed(case: Figures) -> list[str]:
    """Name the figures of a case that miss the promise."""
    return [name for name, limit_ms in PROMISED_MS.items() if case[name] >= limit_ms]


def _medians(series: Figures, name: str) -> Figures | None:
    """Return the median of each figure of a case over a model's runs, or None if that case was not run."""
    if name not in series["runs"][0]:
        return None
    return {figure: median(run[name][figure] for run in series["runs"]) for figure in (*PROMISED_MS, "requests")}


def _cores_needed(series: Figures, case: Figures) -> int:
    """Extrapolate the cores that would keep the promise. A burst keeps all of them busy."""
    excess = max(case[figure] / limit_ms for figure, limit_ms in PROMISED_MS.items())
    return int(math.floor(series["cores"] * excess) + 1 if missed(case) else series["cores"])


def _headlines(figures: Figures) -> str:
    load, throughput, accuracy = figures["load"], figures["throughput"], figures["accuracy"]
    rows = [(name, *_verdict(load[model])) for model, name in MODELS.items()]
    table = _table(("model", "P95 of 100 requests at once", "promise", "cores needed to keep it"), rows)
    of_latency, of_throughput = _machines(load.values()), _machines(throughput[key] for key in _THROUGHPUT)
    rates = [f"{throughput[key]['jobs_per_s']:,} jobs/s with {name}" for key, name in _THROUGHPUT.items()]
    speed = (
        f"Each latency is the median of {RUNS} runs on {of_latency}, which also ran the servers and the callers. "
        f"On {'those cores' if of_throughput == of_latency else of_throughput}, the throughput is "
        f"{', and '.join(rates)}."
    )
    errors = (
        f"The median error of the [demo](examples/README.md)'s simulated transmitters is {accuracy['demo_m']} m. For "
        f"real recordings of the time signal DCF77, [the error](docs/builtin-model.md#accuracy) is "
        f"{accuracy['dcf77_km']} km, which is a good case."
    )
    return "\n".join(
        [
            table,
            *(fill(text, _PAGE_WIDTH, break_on_hyphens=False) + "\n" for text in (speed, _other_cases(load), errors)),
        ]
    )


def _other_cases(load: Figures) -> str:
    """Say which models miss the promise in a case that the README's table does not show."""
    misses = []
    for model, name in MODELS.items():
        series = load[model]
        others = {case: _medians(series, case) for case in series["runs"][0] if case != _BURST}
        if late := [f"*{case}*" for case, figures in others.items() if figures and missed(figures)]:
            misses.append(f"The {name} **misses** the promise for {' and for '.join(late)}.")
    scope = (
        "The table is for binary IQ that is sent straight to RabbitMQ. "
        "[Benchmarks](docs/benchmarks.md#the-promised-latency) also has the cases of JSON and the gateway."
    )
    return " ".join([scope, *(misses or ["All models keep the promise there too."])])


def _machines(series: Iterable[Figures]) -> str:
    return " and ".join(dict.fromkeys(f"{each['cores']} cores ({each['processor']})" for each in series))


def _verdict(series: Figures) -> tuple[str, str, str]:
    """Return the README's cells for a model: its P95, whether it keeps the promise, and on how many cores it does."""
    if (case := _medians(series, _BURST)) is None:
        return _UNMEASURED, "", ""
    late = missed(case)
    cause = "" if "P95" in late else "".join(f", {name} {case[name]:,.0f} ms" for name in late)
    cores = _cores_needed(series, case)
    return f"{case['P95']:,.0f} ms", f"**missed**{cause}" if late else "kept", f"about {cores}" if late else str(cores)


def _latencies(load: Figures) -> str:
    models = {name: load[model] for model, name in MODELS.items()}
    cases = dict.fromkeys(case for series in models.values() for case in series["runs"][0])
    rows = []
    for case in cases:
        medians = filter(None, (_medians(series, case) for series in models.values()))
        requests = " or ".join(dict.fromkeys(f"{each['requests']:,}" for each in medians))
        rows.append((case, requests, *(_cell(series, case) for series in models.values())))
    settings = dict.fromkeys(
        f"Heimdall {series['release']} and RabbitMQ {series['rabbitmq']}, on {_machines([series])}"
        for series in models.values()
    )
    table = _table(("mean / P95 (its range) / P99, ms", "requests per run", *models), rows)
    return f"{table}\nAll requests succeeded. Measured with {'; '.join(settings)}.\n"


def _cell(series: Figures, name: str) -> str:
    if (case := _medians(series, name)) is None:
        return _UNMEASURED
    p95s = [run[name]["P95"] for run in series["runs"]]
    latencies = f"{case['mean']:,.0f} / {case['P95']:,.0f} ({min(p95s):,.0f} to {max(p95s):,.0f}) / {case['P99']:,.0f}"
    if not missed(case):
        return f"{latencies}: kept"
    if name == _BACKLOG:  # These calls come one by one, so the extrapolation for a burst does not apply.
        return f"{latencies}: missed"
    return f"{latencies}: needs {_cores_needed(series, case)} cores"


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |\n" for row in (head, *rows)]
    return "".join([lines[0], "|---" * len(head) + "|\n", *lines[1:]])
