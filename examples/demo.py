"""`make demo`: locate 60 simulated transmitters with a real RabbitMQ, Redis, registry and worker.

Prints a table, writes GeoJSON and a map, and ends with a line of figures. All figures are of simulated scenes.
"""

import argparse
import asyncio
import gc
import json
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

import numpy as np
from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

from deploy.local.command import run_command
from examples.map_picture import draw
from heimdall import Capture, HeimdallClient, HeimdallError, LocalizationResult, Receiver
from heimdall.simulation import accuracy
from heimdall.simulation.network import NETWORKS, Network
from heimdall.simulation.scenes import FreshScene, fresh_scenes
from heimdall.simulation.simulator import Conditions
from worker.rollout.registry.client import Registry
from worker.stack import ServiceProcess, Stack

MODELS: Final = Path(__file__).parent / "models"
OUT: Final = Path("out/demo")
MODEL_NAME: Final = "heimdall"
ModelKind = Literal["timing", "power"]
_SUFFIXES: Final[dict[ModelKind, str]] = {"timing": "-timing", "power": ""}
CONDITIONS: Final[dict[ModelKind, Conditions]] = {
    "timing": Conditions(clock_sigma_s=100e-9, echo_s=0.3e-6),
    "power": Conditions(),
}
"""Conditions of the simulated scenes per model; the power model was trained without echoes."""
JOBS: Final = 60
SEED: Final = 1
CONFIDENCES: Final = (0.5, 0.9)
PACE_S: Final = 0.05
TIMEOUT_S: Final = 30.0
SHOWN: Final = 12


@dataclass(frozen=True)
class Located:
    """A scene with its answer and latency.

    Attributes:
        latency_s: from publishing to the reply.
    """

    scene: FreshScene
    answer: LocalizationResult | HeimdallError
    latency_s: float

    @property
    def result(self) -> LocalizationResult:
        """The answer, which must not be an error."""
        assert isinstance(self.answer, LocalizationResult)
        return self.answer

    @property
    def truth(self) -> tuple[float, float]:
        """Latitude and longitude of the transmitter, degrees."""
        return self.scene.latitude_deg, self.scene.longitude_deg

    @property
    def error_m(self) -> float:
        """Distance of the fix from the true position."""
        return accuracy.error_m(self.result, self.truth)

    @property
    def covered(self) -> bool:
        """Whether the 90 % ellipse contains the true position."""
        return accuracy.covers(self.result, self.truth, 0.9)


def register_demo_model(
    tracking_uri: str, name: str = MODEL_NAME, network: str = "torino", kind: ModelKind = "power"
) -> int:
    """Register a committed model of a network as production.

    Args:
        tracking_uri: of the registry.
        name: of the registered model.
        network: key in `NETWORKS`.
        kind: quantity that the model uses: times or powers.

    Returns:
        The version.
    """
    return int(Registry(tracking_uri, name).register(MODELS / f"{network}{_SUFFIXES[kind]}.onnx"))


def capture_of(scene: FreshScene) -> Capture:
    """Make a scene's capture, as a client sends it."""
    info, first = scene.metadata["global"], scene.metadata["captures"][0]
    return Capture(
        samples=scene.body,
        datatype=info["core:datatype"],
        channels=info["core:num_channels"],
        sample_rate=info["core:sample_rate"],
        center_frequency=first["core:frequency"],
        receivers=[Receiver.model_validate(receiver) for receiver in info["heimdall:receivers"]],
    )


async def locate_all(url: str, scenes: Sequence[FreshScene], progress: Progress) -> list[Located]:
    """Publish a scene every 50 ms, and collect the answers."""
    task = progress.add_task("locating", total=len(scenes))

    async with HeimdallClient(url) as client:

        async def one(index: int, scene: FreshScene) -> Located:
            await asyncio.sleep(index * PACE_S)
            started = time.perf_counter()
            answer: LocalizationResult | HeimdallError
            try:
                answer = await client.locate(
                    capture_of(scene), session_id=f"demo-{index % 6}", confidence=list(CONFIDENCES), timeout=TIMEOUT_S
                )
            except HeimdallError as error:
                answer = error
            progress.advance(task)
            return Located(scene, answer, time.perf_counter() - started)

        return await asyncio.gather(*(one(index, scene) for index, scene in enumerate(scenes)))


def table_of(located: Sequence[Located]) -> Table:
    """Make a table of the first answers."""
    table = Table(
        title=f"The first {min(SHOWN, len(located))} of {len(located)} simulated scenes", title_justify="left"
    )
    for column in ("fix: lat", "lon", "error", "90 % ellipse", "holds truth", "receivers", "latency"):
        table.add_column(column, justify="right", no_wrap=True)
    for item in located[:SHOWN]:
        position, ellipse = item.result.position, item.result.ellipses[CONFIDENCES.index(0.9)]
        table.add_row(
            f"{position.latitude:.4f}",
            f"{position.longitude:.4f}",
            _length(item.error_m),
            f"{_length(ellipse.semi_major_m)} x {_length(ellipse.semi_minor_m)}",
            "yes" if item.covered else "no",
            str(len(item.result.receivers_used)),
            f"{1000 * item.latency_s:.0f} ms",
        )
    return table


def _length(metres: float) -> str:
    return f"{metres / 1000:.1f} km" if metres >= 1000 else f"{metres:.0f} m"


def write_outputs(located: Sequence[Located], network: Network, kind: ModelKind) -> None:
    """Write `results.geojson` and `map.png` to `out/demo`."""
    features = [feature for item in located for feature in item.result.geojson["features"]]
    collection = {"type": "FeatureCollection", "features": features}
    OUT.mkdir(parents=True, exist_ok=True)
    (OUT / "results.geojson").write_text(json.dumps(collection, separators=(",", ":")))
    draw(collection, [item.truth for item in located], network, OUT / "map.png", source_of(kind))


def source_of(kind: ModelKind) -> str:
    """Describe the origin of the fixes, for the picture."""
    return f"from times of arrival, {CONDITIONS[kind]}" if kind == "timing" else "from received powers"


def summary(located: Sequence[Located], answered: Sequence[Located]) -> str:
    """The last line."""
    median_m = float(np.median([item.error_m for item in answered])) if answered else np.nan
    latencies_ms = [1000 * item.latency_s for item in answered]
    figures = {
        "jobs": str(len(located)),
        "results": str(len(answered)),
        "errors": str(len(located) - len(answered)),
        "median_error_m": f"{median_m:.0f}" if answered else "none",
        "median_error_km": f"{median_m / 1000:.2f}" if answered else "none",
        "coverage90": f"{np.mean([item.covered for item in answered]):.2f}" if answered else "none",
        "p50_ms": f"{np.percentile(latencies_ms, 50):.1f}" if answered else "none",
        "p95_ms": f"{np.percentile(latencies_ms, 95):.1f}" if answered else "none",
    }
    return "demo: " + " ".join(f"{name}={value}" for name, value in figures.items())


def run(network: Network, kind: ModelKind, jobs: int, seed: int, console: Console) -> int:
    """Run the demo. Returns 0 if every job has a result."""
    columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    console.print(f"simulating {jobs} scenes of {network.title}: {CONDITIONS[kind]} …")
    scenes = list(fresh_scenes(network, jobs, seed, conditions=CONDITIONS[kind]))
    console.print("starting RabbitMQ and Redis …")
    with Stack.running() as stack:
        console.print("registering the model …")
        register_demo_model(stack.tracking_uri, network=network.name, kind=kind)
        console.print("starting a worker …")
        with (
            ServiceProcess([sys.executable, "-m", "worker"], stack.worker_env()),
            Progress(*columns, console=console) as progress,
        ):
            gc.freeze()  # Otherwise a full garbage collection could add to the latency of a job.
            located = asyncio.run(locate_all(stack.broker.url, scenes, progress))
    answered = [item for item in located if isinstance(item.answer, LocalizationResult)]
    for item in located:
        if isinstance(item.answer, HeimdallError):
            console.print(f"[red]no result:[/red] {item.answer}")
    if answered:
        console.print(table_of(answered))
        write_outputs(answered, network, kind)
        console.print(f"written: {OUT}/results.geojson, {OUT}/map.png")
    print(summary(located, answered))
    return 0 if len(answered) == len(located) else 1


def main(argv: Sequence[str] | None = None) -> int:
    """The command."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("network", nargs="?", default="torino", choices=sorted(NETWORKS))
    parser.add_argument("--model", choices=list(_SUFFIXES), default="timing")
    parser.add_argument("--jobs", type=int, default=JOBS)
    parser.add_argument("--seed", type=int, default=SEED)
    arguments = parser.parse_args(argv)
    network = NETWORKS[arguments.network]
    return run_command(lambda: run(network, arguments.model, arguments.jobs, arguments.seed, Console()))


if __name__ == "__main__":
    sys.exit(main())
