"""Run the benchmark, and write its report."""

import json
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

import psutil

from bench.contest import FAILURES, contest, reply_file
from bench.figures import Document
from bench.instructions import per_job
from bench.machine import describe
from bench.options import Options
from bench.peers import PEERS
from bench.place import Place, place
from bench.plots import draw
from bench.ratios import fastest, judged, ratios
from bench.recipe import RawJob, Recipe
from bench.service_level import service_level, sweep
from bench.setting import Setting, say
from bench.subjects import BARE_WORKER, HEIMDALL, PLAIN_SCRIPT, Subject, floor_amqp, peer_subject
from bench.tables import markdown
from bench.traffic import traffic
from bench.worker_only import batching, depths, hits, workers
from bench.workloads import WORKLOADS, Workload
from worker.stack import LocalStackError

OUT: Final = Path("out/bench")
AT_LEVEL: Final = ("narrow", "network", "heavy")
"""Workloads for which latency is measured at 70 % of capacity."""
SWEPT: Final = "network"
BATCHED: Final = "heavy"
REPEATED: Final = "network"
SCALED: Final = "narrow"
DEEPENED: Final = "tiny"
COUNTED: Final = "tiny"


def run(options: Options, command: Sequence[str]) -> Document:
    """Measure what the options select. Writes `report.json`, `report.md` and the plots.

    `report.json` is also written after each workload, so that an interrupted run keeps its measurements.

    Raises:
        LocalStackError: no servers are available, or a subject is unknown.
    """
    OUT.mkdir(parents=True, exist_ok=True)
    began = time.monotonic()
    report: Document = {"machine": describe(), "command": list(command), "quick": options.quick, "workloads": {}}
    with place() as where, traffic(where.amqp_url) as source:
        for name in options.workloads:
            report["workloads"][name] = _workload(Setting(where, source, WORKLOADS[name], options))
            _save(report, began)
        _worker_only(report, options, lambda name: Setting(where, source, WORKLOADS[name], options))
    _save(report, began)
    (OUT / "report.md").write_text(markdown(report))
    draw(report, OUT)
    return report


def _save(report: Document, began: float) -> None:
    """Judge what has been measured so far, and write it."""
    report["seconds"] = time.monotonic() - began
    report["ratios"] = ratios(report)
    report["targets"] = judged(report)
    (OUT / "report.json").write_text(json.dumps(report, indent=1))


def _workload(given: Setting) -> Document:
    place, workload, options = given.place, given.workload, given.options
    about: Document = {
        "title": workload.title,
        "body_bytes": workload.body_bytes,
        "model_mib": place.model(workload).stat().st_size / 2**20,
    }
    subjects = subjects_of(place, workload, options)
    psutil.cpu_times_percent()  # The next call reports the time since this one.
    if "drain" in options.parts:
        about |= contest(given, subjects)
    if "sla" in options.parts and workload.name in AT_LEVEL:
        about["sla"] = _part(lambda: service_level(given))
    if "sweep" in options.parts and workload.name == SWEPT:
        shown = _swept(subjects, about)
        about["sweep"] = _part(lambda: sweep(given, shown))
    return about | {"steal_percent": psutil.cpu_times_percent().steal}


def _swept(subjects: Sequence[Subject], about: Document) -> list[Subject]:
    """The worker, the script, and the fastest peer of each kind."""
    names = {HEIMDALL.name, PLAIN_SCRIPT.name, fastest(about, "queue"), fastest(about, "serving")}
    return [subject for subject in subjects if subject.name in names]


def _worker_only(report: Document, options: Options, on: Callable[[str], Setting]) -> None:
    """Measure what only concerns the worker, each part on the workload that shows it best."""
    parts = options.parts if HEIMDALL.name in options.subjects or not options.subjects else ()
    if "batching" in parts and BATCHED in options.workloads:
        report["batching"] = {BATCHED: _part(lambda: batching(on(BATCHED)))}
    if "hits" in parts and REPEATED in options.workloads:
        report["hits"] = {REPEATED: _part(lambda: hits(on(REPEATED)))}
    if "scale" in parts and SCALED in options.workloads:
        report["scale"] = _part(lambda: workers(on(SCALED)))
    if "depth" in parts and DEEPENED in options.workloads:
        report["depth"] = _part(lambda: {"depths": depths(on(DEEPENED))})
    if "instructions" in parts and COUNTED in options.workloads:
        report["instructions"] = _part(lambda: {"workload": COUNTED, "per_job": per_job(COUNTED)})


def _part(measure: Callable[[], Any]) -> Any:
    """Measure one part. An error is reported, and does not stop the others."""
    try:
        return measure()
    except FAILURES as error:
        say(f"FAILED: {error}")
        return {"failed": str(error) or repr(error)}


def subjects_of(where: Place, workload: Workload, options: Options) -> list[Subject]:
    """Select the subjects.

    Raises:
        LocalStackError: a requested subject is unknown.
    """
    recipe = Recipe(where.model(workload))
    result = recipe.locate([RawJob("reply-00000000-0000", workload.sigmf(), workload.make_bodies(1)[0])])[0].result
    floor = floor_amqp(reply_file(where.stack.directory, len(result)))
    known = [HEIMDALL, PLAIN_SCRIPT, floor, BARE_WORKER, *(peer_subject(peer) for peer in PEERS)]
    unknown = set(options.subjects) - {subject.name for subject in known}
    if unknown:
        raise LocalStackError(f"unknown subjects {sorted(unknown)}; known are {', '.join(s.name for s in known)}")
    if options.subjects:
        return [subject for subject in known if subject.name in {*options.subjects, floor.name}]
    if not options.peers:
        return known[:3]
    return [subject for subject in known if workload.name != BATCHED or subject.kind != "queue"]
