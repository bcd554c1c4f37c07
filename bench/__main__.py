"""`make bench`: compare the worker with a plain script, with competing frameworks, and with another commit."""

import argparse
import json
import platform
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from statistics import median
from typing import Any, Final

from bench.peers import PEERS
from bench.place import place
from bench.report import commit_table, file_store_note, load_table, quantisation_note, table
from bench.run import Contest
from bench.setting import cores, processor, stamp
from bench.subjects import HEIMDALL, PLAIN_SCRIPT, UNQUANTISED, commit_subject, peer_subject
from bench.traffic.control import traffic
from bench.workloads import WORKLOADS
from deploy.local.command import run_command
from docs import measured
from docs.markers import replaced

OUT: Final = Path("out/bench")
PAGE: Final = Path("docs/benchmarks.md")
USUAL_WORKLOADS: Final = ("timing", "builtin", "arrivals", "network", "claims", "resnet", "resnet_int8", "tiny")
USUAL_PEERS: Final = ("celery_batches", "mosec")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the benchmarks. Return 0 if all measurements completed, regardless of their results."""
    names = [peer.name for peer in PEERS]
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="three rounds, without peers and without load")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=USUAL_WORKLOADS)
    parser.add_argument(
        "--under-load", nargs="*", choices=WORKLOADS, default=["timing"], help="also their overload and latency"
    )
    parser.add_argument("--peers", nargs="*", choices=names, help=f"default: {' '.join(USUAL_PEERS)}")
    parser.add_argument(
        "--against",
        metavar="COMMIT",
        help="also measure the worker of this commit",
    )
    parser.add_argument("--rounds", type=int, help="turns of each subject; default 10")
    parser.add_argument("--turn-s", type=float, default=1.0, help="approximate length of a turn")
    parser.add_argument("--processes", type=int, default=cores(), help="of each subject")
    parser.add_argument("--publish", action="store_true", help=f"write the tables into {PAGE} and README.md")
    options = parser.parse_args(argv)
    return run_command(lambda: _run(options))


def _run(options: argparse.Namespace) -> int:
    chosen = options.peers if options.peers is not None else () if options.quick else USUAL_PEERS
    subjects = [HEIMDALL, PLAIN_SCRIPT, *(peer_subject(peer) for peer in PEERS if peer.name in chosen)]
    subjects += [commit_subject(options.against)] if options.against else []
    began, rounds = time.monotonic(), options.rounds or (3 if options.quick else 10)
    report: dict[str, Any] = {
        "machine": f"{processor()}, {cores()} cores, Python {platform.python_version()}",
        "settings": {subject.name: subject.settings for subject in subjects},
        "turns": {},
        "failures": [],
    }
    OUT.mkdir(parents=True, exist_ok=True)
    with place() as where, traffic(where.amqp_url) as source:
        contest = Contest(where, source, options.processes, rounds, options.turn_s)
        for name in options.workloads:
            under_load = name in options.under_load and not options.quick
            compared = [*subjects, UNQUANTISED] if WORKLOADS[name].original else subjects
            report["turns"][name], failures = contest.measure(WORKLOADS[name], compared, under_load=under_load)
            report["failures"] += failures
            (OUT / "report.json").write_text(json.dumps(report, indent=1))  # An interrupted run keeps what it has.
            print(table({name: report["turns"][name]}), *failures, sep="\n", flush=True)
    minutes = (time.monotonic() - began) / 60
    size = f"{options.processes} processes each; {rounds} rounds with trials of about {options.turn_s:g} s"
    about = f"{report['machine']}; {size}; {minutes:.0f} minutes."
    parts = [part(report["turns"]) for part in (table, quantisation_note, file_store_note, load_table)]
    text = "\n".join(filter(None, [*parts, about]))
    whole = "\n".join(filter(None, [commit_table(report["turns"]), text]))
    (OUT / "report.md").write_text(whole + "\n")
    if options.publish and not report["failures"]:
        PAGE.write_text(replaced(PAGE.read_text(), "<!-- bench:begin -->", "<!-- bench:end -->", text + "\n"))
        rates = {name: round(median(turns[HEIMDALL.name]["jobs_per_s"])) for name, turns in report["turns"].items()}
        measured.publish("throughput", {name: {**stamp(), "jobs_per_s": rate} for name, rate in rates.items()})
    print(f"{whole}\n\nbench: failed={len(report['failures'])}; report in {OUT}")
    return int(bool(report["failures"]))


if __name__ == "__main__":
    sys.exit(main())
