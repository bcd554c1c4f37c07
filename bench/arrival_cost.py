"""Cost of measuring times of arrival: CPU time relative to scipy.fft on the same samples, and CPU time of the solver.

    OPENBLAS_NUM_THREADS=1 python -m bench.arrival_cost

The variable keeps matrix products in one thread, as in a worker. Rounds of the feature and of the bare transform
alternate, so that other load on the machine affects both equally. The ratio is that of the medians.
"""

import time
from collections.abc import Callable
from statistics import median
from typing import Any, Final

import numpy as np
import onnxruntime as ort
import scipy.fft
from numpy.typing import NDArray

from bench.models import timing_graph
from heimdall.dsp.arrival.estimate import arrivals
from heimdall.dsp.arrival.spec import ArrivalSpec
from heimdall.solver.solver import COLUMNS, INPUT

RATE_HZ: Final = 48_000.0
SHAPES: Final = ((7, 10_000), (16, 4_096))
OFFSETS_HZ: Final = (0.0, 400.0)
BANDS: Final = ((-6_250.0, 6_250.0),)
MAX_LAG_S: Final = 150e-6
ROUNDS: Final = 60
CALLS: Final = 5
BATCH: Final = 32


def recording(receivers: int, samples: int) -> NDArray[np.complex64]:
    """White noise within the bands, received by all receivers with different delays, at 20 dB."""
    rng = np.random.default_rng(1)
    sent = np.fft.fft(rng.standard_normal((samples, 2)) @ [1, 1j])
    sent[np.abs(np.fft.fftfreq(samples, 1 / RATE_HZ)) > BANDS[0][1]] = 0
    heard = np.stack([np.roll(np.fft.ifft(sent), shift) for shift in rng.integers(-5, 6, receivers)])
    return (heard + 0.1 * rng.standard_normal((*heard.shape, 2)) @ [1, 1j]).astype(np.complex64)


def against(first: Callable[[], Any], second: Callable[[], Any]) -> tuple[float, float]:
    """CPU time per call of each function in µs: medians of alternating rounds."""
    used: tuple[list[float], list[float]] = ([], [])
    for _ in range(ROUNDS):
        for step, times in zip((first, second), used, strict=True):
            before = time.process_time_ns()
            for _ in range(CALLS):
                step()
            times.append((time.process_time_ns() - before) / 1000 / CALLS)
    return median(used[0]), median(used[1])


def feature_line(receivers: int, samples: int, offset_hz: float) -> str:
    """Measure one row of the table."""
    iq = recording(receivers, samples)
    spec = ArrivalSpec(bands=BANDS, max_lag_s=MAX_LAG_S, max_offset_hz=offset_hz)
    took, bare = against(lambda: arrivals(iq, RATE_HZ, spec), lambda: scipy.fft.fft(iq, axis=-1))
    search = f"offsets to {offset_hz:g} Hz" if offset_hz else "no offset search"
    return f"{receivers} x {samples:,}, {search}: {took:.0f} µs, scipy.fft {bare:.0f} µs, ratio {took / bare:.2f}"


def solver_line() -> str:
    """Measure the solver with a full batch."""
    options = ort.SessionOptions()
    options.intra_op_num_threads = options.inter_op_num_threads = 1
    session = ort.InferenceSession(timing_graph().SerializeToString(), options, providers=["CPUExecutionProvider"])
    receivers = session.get_inputs()[0].shape[1]
    feed = {INPUT: np.abs(np.random.default_rng(1).standard_normal((BATCH, receivers, len(COLUMNS)))).astype("f4")}
    took, _ = against(lambda: session.run(None, feed), lambda: None)
    return f"solver, {receivers} receivers, {BATCH} jobs together: {took / BATCH:.0f} µs a job"


def main() -> None:
    """Print the table."""
    for receivers, samples in SHAPES:
        for offset_hz in OFFSETS_HZ:
            print(feature_line(receivers, samples, offset_hz), flush=True)
    print(solver_line())


if __name__ == "__main__":
    main()
