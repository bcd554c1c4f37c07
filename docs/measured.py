"""Keep the headline figures in docs/measured.json, and make the tables of the README and the benchmarks from them.

`make load` and `make bench` write their parts of the file if they get `--publish`. The accuracies are what `make demo`
and `make kiwi` print.
"""

import json
import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from docs.markers import replaced

ROOT: Final = Path(__file__).resolve().parent.parent
FILE: Final = "docs/measured.json"
BEGIN: Final = "<!-- Generated from docs/measured.json by `python -m docs.generate`; do not edit. -->"
END: Final = "<!-- measured: end -->"
PROMISED_MS: Final = {"mean": 300, "P95": 500, "P99": 700}
MODELS: Final = {
    "narrow": "the service alone",
    "scene": "built-in model",
    "resnet": "ResNet-18",
    "resnet_int8": "quantised ResNet-18",
}
"""The published runs of `make load`: its default, and three workloads. The model of `narrow` is nearly free."""
_BURST: Final = "queue, SigMF"
_HTTP_BURST: Final = "gateway, JSON"
_BACKLOG: Final = "behind 1,500 jobs"
_UNMEASURED: Final = "not measured"
_LATENCY: Final = "[latency](docs/benchmarks.md#the-promised-latency)"
_THROUGHPUT: Final = {
    "arrivals": "built-in model, 5 timestamps",
    "builtin": "built-in model, IQ of 7 receivers",
    "resnet": "ResNet-18",
    "resnet_int8": "quantised ResNet-18",
}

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


def _headlines(figures: Figures) -> str:
    load, throughput, accuracy = figures["load"], figures["throughput"], figures["accuracy"]
    backlog = load["scene"]["cases"][_BACKLOG]
    http = load.get("narrow", {}).get("cases", {}).get(_HTTP_BURST)
    rows = [
        (f"100 JSON requests at once to the gateway: {MODELS['narrow']}", _verdict(http), _LATENCY),
        *(
            (f"100 requests at once: {name}", _verdict(load.get(model, {}).get("cases", {}).get(_BURST)), _LATENCY)
            for model, name in MODELS.items()
        ),
        (f"{backlog['requests']} requests {_BACKLOG}, on RabbitMQ 4: built-in model", _verdict(backlog), _LATENCY),
        *(
            (
                f"Throughput: {name}",
                f"{throughput[key]['jobs_per_s']:,} jobs/s",
                "[throughput](docs/benchmarks.md#method)",
            )
            for key, name in _THROUGHPUT.items()
        ),
        ("Median error: 60 simulated transmitters", f"{accuracy['demo_m']} m", "[demo](examples/README.md)"),
        (
            "Error: real recordings of DCF77, a good case",
            f"{accuracy['dcf77_km']} km",
            "[accuracy](docs/builtin-model.md#accuracy)",
        ),
    ]
    of_latency, of_throughput = _machines(load.values()), _machines(throughput[key] for key in _THROUGHPUT)
    measured = f"Speed was measured on {of_latency}"
    if of_latency != of_throughput:
        measured = f"Latency was measured on {of_latency}, and throughput on {of_throughput}"
    table = _table(("what was measured", "figure", "method"), rows)
    return f"{table}\n{measured}.\nThe servers and the callers shared those cores.\n"


def _machines(runs: Iterable[Figures]) -> str:
    return " and ".join(dict.fromkeys(f"{run['cores']} cores ({run['processor']})" for run in runs))


def _verdict(case: Figures | None) -> str:
    if case is None:
        return _UNMEASURED
    late = missed(case)
    shown = ["P95"] if "P95" in late else ["P95", *late]
    return f"**{'missed' if late else 'kept'}**: " + ", ".join(f"{name} {case[name]:,.0f} ms" for name in shown)


def _latencies(load: Figures) -> str:
    runs = {name: load[model] for model, name in MODELS.items() if model in load}
    rows = []
    for case in dict.fromkeys(case for run in runs.values() for case in run["cases"]):
        requests = dict.fromkeys(f"{run['cases'][case]['requests']:,}" for run in runs.values() if case in run["cases"])
        rows.append((case, " or ".join(requests), *(_cell(run, case) for run in runs.values())))
    settings = dict.fromkeys(
        f"Heimdall {run['release']} and RabbitMQ {run['rabbitmq']}, on {run['cores']} cores ({run['processor']})"
        for run in runs.values()
    )
    table = _table(("mean / P95 / P99, ms", "requests", *runs), rows)
    return f"{table}\nAll requests succeeded. Measured with {'; '.join(settings)}.\n"


def _cell(run: Figures, name: str) -> str:
    if name not in run["cases"]:
        return _UNMEASURED
    case = run["cases"][name]
    latencies = " / ".join(f"{case[figure]:,.0f}" for figure in PROMISED_MS)
    if not missed(case):
        return f"{latencies}: kept"
    if name == _BACKLOG:  # These calls come one by one, so the extrapolation for a burst does not apply.
        return f"{latencies}: missed"
    excess = max(case[figure] / limit_ms for figure, limit_ms in PROMISED_MS.items())
    return f"{latencies}: needs {math.floor(run['cores'] * excess) + 1} cores"


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |\n" for row in (head, *rows)]
    return "".join([lines[0], "|---" * len(head) + "|\n", *lines[1:]])
