"""Write the model card of a TDOA model: its purpose, and its accuracy and fault detection in simulations."""

from typing import Any

from examples.timing.model_file import timing
from heimdall.inference.builtin import solver
from heimdall.simulation.network import Network


def markdown(network: Network, figures: dict[str, Any]) -> str:
    """Format the model card as Markdown."""
    sections = [_head(network), _accuracy(figures), _flags(figures), _limits(), _again(network)]
    return "\n\n".join(sections) + "\n"


def _head(network: Network) -> str:
    rows = "\n".join(f"| {name} | {text} |" for name, text in _described(network).items())
    return f"""# Timing model `{network.name}-timing`

{network.title}; one transmitter at {network.frequency_hz / 1e6:g} MHz. The model computes a position with its
covariance from times of arrival, and how consistent these are. **All data and all figures on this page are simulated.**

| | |
|---|---|
{rows}"""


def _described(network: Network) -> dict[str, str]:
    how = timing(network)
    latitude, longitude = network.origin
    return {
        "input": f"times of arrival of {len(network.sites)} receivers, measured by the worker (contract, `timing`: "
        f"±{how['max_lag_s'] * 1e6:g} µs, offsets to {how['max_offset_hz']:g} Hz), and the accuracy of their clocks",
        "output": f"degrees from {latitude} N, {longitude} E; Cholesky factor of the covariance; consistency",
        "model": "the built-in model's solver; of five or more receivers, one that makes the arrivals inconsistent is "
        "left out",
        "training": "none; two constants are fitted to simulated voice: "
        f"measured sigmas are multiplied by {solver.VOICE.sigma_scale:g}, "
        f"and {solver.VOICE.shared_echo:.0%} of each receiver's echo variance is the mean over all receivers",
        "echoes": "an echo of random phase shifts an arrival about as much as it tilts the amplitude over frequency, "
        "and the tilt is measured",
        "familiarity": "simulated jobs with an echo per receiver",
        "licence": "Apache-2.0",
    }


def _accuracy(figures: dict[str, Any]) -> str:
    rows = "\n".join(_accuracy_row(row) for row in figures["rows"])
    count = figures["rows"][0]["scenes"]
    return f"""## Accuracy (simulated)

{count:,} new scenes per row (seed {figures["seed"]}) of narrow-band FM voice, 4,096 samples at 48 kHz, located with the
worker's own code. In half of them, one to three receivers are absent. The bound is the Cramér-Rao bound for the same
scenes with known waveform, unknown phases and frequencies, and no echoes.

| conditions | median, m | bound, m | ratio | 90th percentile, m | coverage of the 90 % ellipse |
|---|---|---|---|---|---|
{rows}

{_queued(figures.get("queue"))}"""


def _queued(queue: dict[str, Any] | None) -> str:
    if queue is None:
        return "No scene was sent through a queue."
    return (
        f"{queue['scenes']} other scenes were also sent through a real broker to a real worker. Its positions differ\n"
        f"from those computed directly by up to {queue['apart_m']:.2g} m, its flags in {queue['flags_differ']} jobs."
    )


def _accuracy_row(row: dict[str, Any]) -> str:
    bound_m = row["bound_median_m"]
    bound, ratio = ("", "") if bound_m is None else (f"{bound_m:.1f}", f"{row['median_m'] / bound_m:.2f}")
    margin = 196 * (row["coverage90"] * (1 - row["coverage90"]) / row["scenes"]) ** 0.5
    return (
        f"| {row['conditions']} | {row['median_m']:.1f} | {bound} | {ratio} | {row['p90_m']:.0f} | "
        f"{row['coverage90']:.1%} ± {margin:.1f} |"
    )


def _flags(figures: dict[str, Any]) -> str:
    alarms = "\n".join(
        f"| {row['conditions']} | {row['inconsistent']:.1%} | {row['poor_geometry']:.1%} | {row['unfamiliar']:.1%} |"
        for row in figures["rows"]
    )
    found = "\n".join(f"| {row['fault']} | `{row['flag']}` | {row['found']:.1%} |" for row in figures["faults"])
    count = figures["faults"][0]["scenes"]
    return f"""## Flags (simulated)

Share of the same scenes that are flagged, although nothing is wrong with them except for echoes:

| conditions | `inconsistent` (p < 0.01) | `poor_geometry` (dop > 4) | `unfamiliar` |
|---|---|---|---|
{alarms}

Share of {count} other scenes per row, with clocks of 100 ns, no echoes and one fault, that get the right flag:

| fault | flag | found |
|---|---|---|
{found}"""


def _limits() -> str:
    return """## Limits

- Multipath adds delay. If a receiver gets no direct path at all, the model cannot tell. Outdoors, commercial networks
  of four sensors report median errors of 50 m and 90th percentiles of 800 m.
- With echoes, `inconsistent` is raised more often than in one scene of a hundred, because the arrivals do contradict
  each other.
- With three receivers, consistency cannot be tested; the result says so.
- A transmitter at the edge of the area is received from one side only: its ellipse is long, and `dop` is large."""


def _again(network: Network) -> str:
    return f"""## Reproduce

```
python -m examples.training.familiar --network {network.name}
python -m examples.timing.model_file
python -m bench.accuracy.timing.evaluate {network.name}
```"""
