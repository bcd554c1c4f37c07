"""`make load`: time 100 concurrent requests, and callers behind a backlog, against the promised latency.

The exit code is 0 if every case keeps the promise, 1 if one does not, and 2 for a wrong option.
With `--publish`, everything is run three times. The exit code is then 1 only if a request failed, in which case
nothing is published.
"""

import argparse
import asyncio
import os
import sys
import tempfile
import warnings
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import aiohttp
import numpy as np

import heimdall
from bench.load.callers import CALLERS, Call, Callers
from bench.load.jobs import Jobs, capture_of
from bench.setting import broker_version, stamp
from bench.workloads import INLINE_IQ, WORKLOADS
from deploy.local.command import run_command
from docs import measured
from docs.measured import PROMISED_MS
from heimdall_apps.cli.console.messages import silence_amqp
from heimdall_apps.stack.broker_release import priority_note
from heimdall_apps.stack.installation import running
from heimdall_apps.stack.source import Source
from heimdall_apps.web.access import TOKEN_VARIABLE

SCENE: Final = Path("examples/scene.sigmf-meta")
_DEFAULT_RUN: Final = "scene"


class Run(NamedTuple):
    """The calls of each case, and the broker's version if it is to be published."""

    cases: Mapping[str, Sequence[Call]]
    rabbitmq: str

    @property
    def missed(self) -> int:
        """The number of cases that miss the promise."""
        return sum(not judged(calls)[1] for calls in self.cases.values())


def main(argv: Sequence[str] | None = None) -> int:
    """Run all cases, print a table, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m bench.load", description=__doc__)
    parser.add_argument("--model", type=Path, help="an ONNX model for `heimdall up`; default: the built-in one")
    parser.add_argument("--recording", type=Path, help=f"a recording that the model takes; default: {SCENE}")
    parser.add_argument(
        "--workload",
        choices=INLINE_IQ,
        help="the model and recording of a benchmark workload",
    )
    parser.add_argument(
        "--servers", type=Source, choices=list(Source), help="where `heimdall up` gets RabbitMQ and Redis from"
    )
    parser.add_argument("--amqp-url", help="test this deployment instead of starting `heimdall up`")
    parser.add_argument("--gateway-url", help=f"that deployment's gateway; a token is read from {TOKEN_VARIABLE}")
    parser.add_argument("--rounds", type=int, default=3, help="bursts per case; default 3")
    parser.add_argument(
        "--publish", action="store_true", help="write the medians of three runs into the manual and README.md"
    )
    options = parser.parse_args(argv)
    is_own = options.model or options.recording or options.amqp_url
    if options.publish and (is_own or (options.workload or _DEFAULT_RUN) not in measured.MODELS):
        parser.error("--publish takes the default case, or --workload narrow, resnet or resnet_int8, on `heimdall up`")
    if options.workload and (options.model or options.recording):
        parser.error("--workload has its own model and recording: omit --model and --recording")
    if options.amqp_url and options.model:
        parser.error("--model is for `heimdall up`: the deployment of --amqp-url serves its own")
    if options.amqp_url and options.servers:
        parser.error("--servers is for `heimdall up`: the deployment of --amqp-url has its own")
    if options.gateway_url and not options.amqp_url:
        parser.error("--gateway-url needs the same deployment's --amqp-url")
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    try:
        return run_command(lambda: _run(options))
    except (heimdall.HeimdallError, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


def _run(options: argparse.Namespace) -> int:
    silence_amqp()
    warnings.simplefilter("ignore", ResourceWarning)  # aiohttp warns of bodies above 1 MiB.
    capture = capture_of(WORKLOADS[options.workload] if options.workload else options.recording or SCENE)
    runs = [_one_run(options, capture) for _ in range(measured.RUNS if options.publish else 1)]
    if options.publish:
        return publish(options.workload or _DEFAULT_RUN, runs)
    return int(runs[0].missed > 0)


def _one_run(options: argparse.Namespace, capture: heimdall.Capture) -> Run:
    """Time all cases, on servers and a worker that are started anew unless they are the user's."""
    with _deployment(options) as (amqp_url, gateway_url):
        print(f"{CALLERS} callers at once; each job has {capture.num_channels} x {capture.length:,} samples\n")
        print(
            "| case | mean, ms | P95, ms | P99, ms | successes | cache hits | promise |\n|---|--:|--:|--:|--:|--:|---|"
        )
        print(f"| promised | {' | '.join(f'< {limit}' for limit in PROMISED_MS.values())} | all | | |", flush=True)
        cases = asyncio.run(_measure(amqp_url, gateway_url, capture, options.rounds))
        run = Run(cases, asyncio.run(broker_version(amqp_url)) if options.publish else "")
    print(f"\nload: missed={run.missed}", flush=True)
    return run


def publish(name: str, runs: Sequence[Run], root: Path = measured.ROOT) -> int:
    """Store the figures of all these runs under `name`, unless a request failed. Return the exit code."""
    if any(call.error is not None for run in runs for calls in run.cases.values() for call in calls):
        print("error: nothing is published, because requests failed", file=sys.stderr)
        return 1
    figures = [
        {case: {**_figures_ms(calls), "requests": len(calls)} for case, calls in run.cases.items()} for run in runs
    ]
    measured.publish("load", {name: {**stamp(), "rabbitmq": runs[0].rabbitmq, "runs": figures}}, root)
    return 0


@contextmanager
def _deployment(options: argparse.Namespace) -> Iterator[tuple[str, str | None]]:
    """Yield the URLs of the broker and the gateway."""
    say = partial(print, file=sys.stderr)
    if options.amqp_url:
        if note := asyncio.run(priority_note(options.amqp_url)):
            say(f"note: {note}")
        yield options.amqp_url, options.gateway_url and options.gateway_url.rstrip("/")
        return
    model = WORKLOADS[options.workload].model().absolute() if options.workload else options.model
    if model is not None:
        heimdall.Locator(model)  # A model that cannot serve is named now, and not after the servers have started.
    with (
        tempfile.TemporaryDirectory(prefix="heimdall-load-") as folder,
        running(Path(folder), model, temporary=True, source=options.servers, say=say) as up,
    ):
        os.environ[TOKEN_VARIABLE] = up.token
        yield up.variables["HEIMDALL_AMQP_URL"], up.services["gateway"].http_url


async def _measure(
    amqp_url: str, gateway_url: str | None, capture: heimdall.Capture, rounds: int
) -> dict[str, list[Call]]:
    """Print a row for each case, and return the calls of those that ran."""
    token = os.environ.get(TOKEN_VARIABLE)
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    async with (
        heimdall.HeimdallClient(amqp_url) as client,
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), headers=headers) as http,
    ):
        cases = {}
        for name, case in Callers(client, http, gateway_url, Jobs(capture, client.user), rounds).cases().items():
            if isinstance(case, str):
                print(f"| {name} | | | | | | not run: {case} |", flush=True)
                continue
            cases[name] = await case()
            print(f"| {name} | {' | '.join(judged(cases[name])[0])} |", flush=True)
    return cases


def _figures_ms(calls: Sequence[Call]) -> dict[str, float]:
    latencies_ms = 1000 * np.array([call.latency_s for call in calls])
    figures = [latencies_ms.mean(), *np.quantile(latencies_ms, [0.95, 0.99])]
    return {name: round(float(figure), 1) for name, figure in zip(PROMISED_MS, figures, strict=True)}


def judged(calls: Sequence[Call]) -> tuple[list[str], bool]:
    """Return the table cells of a case, and whether it keeps the promise."""
    figures = _figures_ms(calls)
    errors = [call.error for call in calls if call.error is not None]
    late = measured.missed(figures)
    verdict = f"failed: {errors[0]}" if errors else f"missed: {', '.join(late)}" if late else "kept"
    hits = sum(call.cache_hit for call in calls) / len(calls)
    cells = [
        *(f"{figure:,.0f}" for figure in figures.values()),
        f"{len(calls) - len(errors)} of {len(calls)}",
        f"{100 * hits:.0f} %",
    ]
    return [*cells, verdict], not errors and not late


if __name__ == "__main__":
    sys.exit(main())
