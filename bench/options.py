"""How much is measured: the quick form, the full form, and parts of them."""

from dataclasses import dataclass
from typing import Final

from bench.workloads import WORKLOADS

PARTS: Final = ("drain", "sla", "sweep", "batching", "hits", "scale", "depth", "instructions")
"""The parts of a run. `drain` measures throughput, CPU time and the latency of a lone job."""


@dataclass(frozen=True, slots=True)
class Options:
    """What a run measures.

    Attributes:
        quick: whether this is the quick form.
        workloads: names of the workloads.
        subjects: names of the subjects; empty = all.
        parts: some of `PARTS`.
        repeats: how often everything is measured, interleaved.
        drain_s: approximate duration of a drain, seconds.
        lone_jobs: jobs per measurement of idle latency.
        floor_s: duration of the floors that are measured in one process, seconds.
        sla_s: duration of the run at 70 % of capacity, seconds.
        sweep: offered loads as fractions of capacity.
        sweep_s: duration of each of them, seconds.
        workers: numbers of workers to compare.
        depths: numbers of waiting jobs to compare.
        peers: whether other software is measured as well.
    """

    quick: bool
    workloads: tuple[str, ...]
    subjects: tuple[str, ...]
    parts: tuple[str, ...]
    repeats: int
    drain_s: float
    lone_jobs: int
    floor_s: float
    sla_s: float
    sweep: tuple[float, ...]
    sweep_s: float
    workers: tuple[int, ...]
    depths: tuple[int, ...]
    peers: bool


QUICK: Final = Options(
    quick=True,
    workloads=tuple(WORKLOADS),
    subjects=(),
    parts=("drain", "sla", "batching", "hits", "scale"),
    repeats=2,
    drain_s=1.0,
    lone_jobs=20,
    floor_s=1.0,
    sla_s=4.0,
    sweep=(0.3, 0.6, 0.9),
    sweep_s=2.5,
    workers=(1, 2),
    depths=(),
    peers=False,
)
FULL: Final = Options(
    quick=False,
    workloads=tuple(WORKLOADS),
    subjects=(),
    parts=PARTS,
    repeats=3,
    drain_s=2.0,
    lone_jobs=40,
    floor_s=3.0,
    sla_s=15.0,
    sweep=(0.2, 0.4, 0.6, 0.8, 1.0, 1.2),
    sweep_s=4.0,
    workers=(1, 2, 4),
    depths=(10, 1_000, 10_000, 100_000),
    peers=True,
)
