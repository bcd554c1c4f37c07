"""Lower bounds for a worker's cost, measured in one process: decode, features and ONNX; a write to Redis.

    python -m bench.floors WORKLOAD MODEL REDIS_URL SECONDS

Prints a JSON object with CPU time per job at the best batch size, and the duration of a lone job.
"""

import json
import os
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import cycle
from pathlib import Path
from statistics import median
from typing import Final

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

import numpy as np
import redis

from bench.latency import LONE_PAUSES_S
from bench.recipe import RawJob, Recipe
from bench.scipy_features import ScipyFeatures
from bench.workloads import WORKLOADS
from heimdall.model.contract.inputs import LogMelInput

BATCH_SIZES: Final = (1, 2, 4, 8, 16, 32)
BODIES: Final = 64
TTL_S: Final = 3600
_MIN_ROUNDS: Final = 5
_MIN_CALLS: Final = 25
_SEED: Final = 5


@dataclass(frozen=True, slots=True)
class Floors:
    """Results of one process.

    Attributes:
        features_us, onnx_us: CPU time per job at the batch size with the lowest sum.
        answers_us: CPU time per job for geometry, GeoJSON and encoding, at the largest batch size.
        batch_size: the best batch size.
        redis_us: CPU time of the client per job, with one pipeline per batch.
        lone_compute_ms, lone_redis_ms: duration for a single job: features and ONNX; one SET.
        result_bytes: size of a result.
        stored_bytes: memory that Redis needs for it.
        scipy_features_us: CPU time per job of the same features in plain scipy; 0 for times of arrival.
    """

    features_us: float
    onnx_us: float
    answers_us: float
    batch_size: int
    redis_us: float
    lone_compute_ms: float
    lone_redis_ms: float
    result_bytes: int
    stored_bytes: int
    scipy_features_us: float

    @property
    def compute_us(self) -> float:
        """Floor (a): CPU time of features and ONNX per job."""
        return self.features_us + self.onnx_us


def measure(workload: str, model: Path, redis_url: str, seconds: float) -> Floors:
    """Measure all floors.

    Args:
        workload: name of the workload.
        model: model file.
        redis_url: URL of the store. Keys begin with `heimdall:floor:`.
        seconds: approximate total duration.
    """
    recipe, jobs = Recipe(model), _jobs(workload)
    each = seconds / (2 * len(BATCH_SIZES) + 4)
    by_size = {size: _compute_us(recipe, jobs, size, each) for size in BATCH_SIZES}
    best = min(by_size, key=lambda size: sum(by_size[size]))
    rows = recipe.infer(recipe.features(jobs[:32]))
    answers_us = _cpu_us(lambda: recipe.answers(jobs[:32], rows), each) / 32
    result = recipe.answers(jobs[:32], rows)[0].result
    with redis.Redis.from_url(redis_url) as store:
        return Floors(
            *by_size[best],
            answers_us,
            best,
            _cpu_us(lambda: _store(store, result, 32), each) / 32,
            _wall_ms(lambda index: recipe.infer(recipe.features([jobs[index % len(jobs)]])), each),
            _wall_ms(lambda index: store.set(f"heimdall:floor:{index}", result, nx=True, ex=TTL_S), each),
            len(result),
            int(store.memory_usage("heimdall:floor:0") or 0),
            _scipy_us(workload, recipe, jobs, each),
        )


def _jobs(workload: str) -> list[RawJob]:
    known = WORKLOADS[workload]
    return [RawJob(f"floor-{index}", known.sigmf(index), body) for index, body in enumerate(known.make_bodies(BODIES))]


def _compute_us(recipe: Recipe, jobs: Sequence[RawJob], size: int, seconds: float) -> tuple[float, float]:
    """CPU time per job in µs: features, and ONNX."""
    batches = [jobs[start : start + size] for start in range(0, len(jobs), size)]
    turn = iter(range(10**9))
    features = _cpu_us(lambda: recipe.features(batches[next(turn) % len(batches)]), seconds)
    tensors = recipe.features(batches[0])
    return features / size, _cpu_us(lambda: recipe.infer(tensors), seconds) / size


def _scipy_us(workload: str, recipe: Recipe, jobs: Sequence[RawJob], seconds: float) -> float:
    specs = [bound.spec for bound in recipe.contract.inputs.values() if isinstance(bound, LogMelInput)]
    if not specs:
        return 0.0
    features, bodies = ScipyFeatures(WORKLOADS[workload], specs[0]), cycle(job.body for job in jobs)
    return _cpu_us(lambda: features(next(bodies)), seconds)


def _cpu_us(step: Callable[[], object], seconds: float) -> float:
    """CPU time of one call in µs. The median excludes disturbed rounds."""
    step()
    used: list[float] = []
    ends = time.monotonic() + seconds
    while len(used) < _MIN_ROUNDS or time.monotonic() < ends:
        before = time.process_time_ns()
        step()
        used.append((time.process_time_ns() - before) / 1000)
    return median(used)


def _wall_ms(step: Callable[[int], object], seconds: float) -> float:
    """Median duration of one call in ms, with the same pauses between calls as between lone jobs.

    Without pauses, a call would profit from caches and branch predictors warmed up by the previous one. A lone job
    never does.
    """
    taken: list[float] = []
    rng = np.random.default_rng(_SEED)
    ends = time.monotonic() + seconds
    while len(taken) < _MIN_CALLS or time.monotonic() < ends:
        time.sleep(rng.uniform(*LONE_PAUSES_S))
        before = time.perf_counter()
        step(len(taken))
        taken.append(1000 * (time.perf_counter() - before))
    return median(taken)


def _store(store: "redis.Redis", result: bytes, size: int) -> None:
    pipeline = store.pipeline(transaction=False)
    for _ in range(size):
        pipeline.set(f"heimdall:floor:{time.monotonic_ns()}", result, nx=True, ex=TTL_S)
    pipeline.execute()


if __name__ == "__main__":
    name, path, url, length = sys.argv[1:]
    found = measure(name, Path(path), url, float(length))
    print(json.dumps({field: getattr(found, field) for field in found.__dataclass_fields__}))
