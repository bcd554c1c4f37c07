"""Evaluate a receiver network's TDOA model on newly simulated scenes, and write its model card.

    python -m bench.accuracy.timing.evaluate

Scenes are simulated once with perfect clocks, and then located in this process with various clock errors added. Some
also go through a real worker, whose results must match. The figures go to `examples/models/torino-timing.json`, and the
model card to `torino-timing.card.md`.
"""

import argparse
import asyncio
import json
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

import numpy as np
from rich.console import Console
from rich.progress import Progress

from bench.accuracy.timing import bound, card
from bench.accuracy.timing.faults import FAULTS, Fault, clocks
from bench.accuracy.timing.locating import Answers, load, locate
from deploy.local.command import run_command
from examples.demo import locate_all, register_demo_model
from heimdall.inference.model.model import Model
from heimdall.numerics.geo.wgs84 import geodesic_distance_m
from heimdall.simulation.network import NETWORKS, Array, Network
from heimdall.simulation.scenes import FreshScene, fresh_draws, fresh_scenes
from heimdall.simulation.simulator import Conditions
from heimdall_apps.stack.service import ServiceProcess
from heimdall_apps.stack.stack import Stack

MODELS: Final = Path(__file__).parents[3] / "examples/models"
SCENES: Final = 1_000
FAULTY: Final = 300
QUEUED: Final = 1_000
SEED: Final = 4_242
ECHOES_S: Final = (0.0, 0.3e-6)
CLOCKS_S: Final = (20e-9, 100e-9, 1e-6)
FAULTS_CLOCK_S: Final = 100e-9
FLAGS: Final = ("inconsistent", "poor_geometry", "unfamiliar")


@dataclass(frozen=True, slots=True)
class Accuracy:
    """A row of the model card's accuracy table: errors in metres, coverage of the 90 % ellipse, and flag rates."""

    conditions: str
    scenes: int
    median_m: float
    p90_m: float
    bound_median_m: float | None
    coverage90: float
    inconsistent: float
    poor_geometry: float
    unfamiliar: float


@dataclass(frozen=True, slots=True)
class Found:
    """A row of the model card's fault table: how often a simulated fault raises the expected flag."""

    fault: str
    flag: str
    scenes: int
    found: float


@lru_cache(maxsize=1)
def simulated(network: Network, count: int, seed: int, conditions: Conditions) -> list[FreshScene]:
    """Simulate fresh scenes. The last result is cached, because simulating takes longer than locating."""
    return list(fresh_scenes(network, count, seed, conditions=conditions))


def with_clocks(scenes: Sequence[FreshScene], sigma_s: float) -> list[FreshScene]:
    """Add random clock errors with the given standard deviation to scenes that have perfect clocks."""
    rng = np.random.default_rng([SEED, round(sigma_s * 1e9)])
    return [clocks(scene, sigma_s, rng) for scene in scenes]


def accuracies(model: Model, network: Network, echo_s: float, count: int) -> list[Accuracy]:
    """Measure the accuracy at each level of clock error, on the same simulated scenes."""
    scenes = simulated(network, count, SEED, Conditions(clock_sigma_s=0.0, echo_s=echo_s))
    return [
        accuracy(
            Conditions(clock_sigma_s=sigma_s, echo_s=echo_s),
            locate(model, with_clocks(scenes, sigma_s)),
            None if echo_s else bound_median_m(network, sigma_s, scenes),
        )
        for sigma_s in CLOCKS_S
    ]


def accuracy(conditions: Conditions, answers: Answers, bound_m: float | None) -> Accuracy:
    """Summarise the located scenes as one row of the accuracy table."""
    return Accuracy(
        conditions=str(conditions),
        scenes=len(answers.each),
        median_m=float(np.median(answers.error_m)),
        p90_m=float(np.quantile(answers.error_m, 0.9)),
        bound_median_m=bound_m,
        coverage90=answers.coverage,
        **{flag: answers.share(flag) for flag in FLAGS},
    )


def bound_median_m(network: Network, clock_sigma_s: float, scenes: Sequence[FreshScene]) -> float:
    """Return the median error that an estimator attaining the Cramér-Rao bound would have on the given scenes."""
    drawn, _ = fresh_draws(network, len(scenes), SEED)
    heard = np.where(drawn.present, drawn.received_dbm, np.nan)
    covariances: list[Array] = [
        bound.bound_m2(network, truth, dbm, clock_sigma_s, bound.rms_bandwidth_hz(scene))
        for truth, dbm, scene in zip(drawn.truth_m, heard, scenes, strict=True)
    ]
    return float(np.median(bound.errors_m(np.array(covariances), np.random.default_rng(SEED))))


def found(model: Model, network: Network, fault: Fault, count: int) -> Found:
    """Simulate scenes with a fault, and measure how often the expected flag is raised."""
    rng = np.random.default_rng(SEED)
    scenes = with_clocks(simulated(network, count, SEED + 1, fault.conditions), FAULTS_CLOCK_S)
    faulty = [scene if fault.tamper is None else fault.tamper(scene, rng) for scene in scenes]
    return Found(fault.title, fault.flag, count, locate(model, faulty).share(fault.flag))


def through_the_queue(model: Model, network: Network, count: int) -> dict[str, float]:
    """Locate the same scenes with a real worker and in this process.

    Returns the largest distance between corresponding fixes, and how often their flags differ.
    """
    scenes = list(fresh_scenes(network, count, SEED + 2, conditions=Conditions(echo_s=ECHOES_S[-1])))
    with Stack.running() as stack:
        register_demo_model(stack.tracking_uri, network=network.name, kind="timing")
        with ServiceProcess([sys.executable, "-m", "worker"], stack.worker_env()), Progress(disable=True) as progress:
            queued = asyncio.run(locate_all(stack.broker.url, scenes, progress))
    max_distance_m, differ = 0.0, 0
    for reply, here in zip(queued, locate(model, scenes).each, strict=True):
        position = reply.result.position
        distance_m = geodesic_distance_m(
            position.latitude, position.longitude, here.fix.latitude_deg, here.fix.longitude_deg
        )
        max_distance_m = max(max_distance_m, float(distance_m))
        differ += set(reply.result.flags) & set(FLAGS) != set(here.flags)
    return {"scenes": count, "apart_m": max_distance_m, "flags_differ": differ}


def run(network: Network, counts: argparse.Namespace, console: Console) -> int:
    """Run all measurements, and write the results and the model card."""
    model = load(MODELS / f"{network.name}-timing.onnx")
    figures: dict[str, Any] = {"network": network.name, "seed": SEED, "rows": [], "faults": []}
    for echo_s in ECHOES_S:
        figures["rows"] += map(asdict, accuracies(model, network, echo_s, counts.scenes))
        console.print(figures["rows"][-len(CLOCKS_S) :])
    for fault in FAULTS:
        figures["faults"].append(asdict(found(model, network, fault, counts.faulty)))
        console.print(figures["faults"][-1])
    write(network, figures)  # So that they are not lost if the servers fail to start.
    if counts.queued:
        figures["queue"] = through_the_queue(model, network, counts.queued)
        console.print(figures["queue"])
        write(network, figures)
    return 0


def write(network: Network, figures: dict[str, Any]) -> None:
    """Write the results and the model card next to the model file."""
    stem = MODELS / f"{network.name}-timing"
    stem.with_suffix(".json").write_text(json.dumps(figures, indent=1, ensure_ascii=False) + "\n", "utf-8")
    stem.with_suffix(".card.md").write_text(card.markdown(network, figures), "utf-8")


def main() -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("network", nargs="?", default="torino", choices=sorted(NETWORKS))
    parser.add_argument("--scenes", type=int, default=SCENES, help="scenes per row of the accuracy table")
    parser.add_argument("--faulty", type=int, default=FAULTY, help="scenes per fault")
    parser.add_argument(
        "--queued", type=int, default=QUEUED, help="scenes that also go through a real worker; 0 = none"
    )
    counts = parser.parse_args()
    return run_command(lambda: run(NETWORKS[counts.network], counts, Console(soft_wrap=True)))


if __name__ == "__main__":
    sys.exit(main())
