"""Time the start and the swaps of a large network, and measure the worker's memory.

Each later version is logged with MLflow alone, has its weights in a file of their own, and inherits its contract. It is
promoted under two calls a second. Memory is the proportional set size (PSS) of the worker and its children. The worker
takes its other settings, such as HEIMDALL_PROVIDERS, from the environment.
"""

import argparse
import itertools
import signal
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from statistics import median
from typing import Final

import numpy as np
import onnx
import psutil

import heimdall
from bench.load.jobs import capture_of
from bench.processes import tree
from bench.setting import machine
from bench.workloads import INLINE_IQ, WORKLOADS, Workload
from deploy.local.command import run_command
from heimdall.inference.contract.document import METADATA_KEY
from heimdall.inference.model.files import CONTRACT_NAME, MODEL_NAME
from heimdall_apps.stack.errors import LocalStackError
from heimdall_apps.stack.service import WORKER, ServiceProcess
from heimdall_apps.stack.stack import Stack
from worker.rollout.plan import DEFAULT_NAME, PRODUCTION
from worker.rollout.registry.client import Registry
from worker.rollout.registry.mlflow_library import load_mlflow

_CALL_INTERVAL_S: Final = 0.5
_SAMPLE_INTERVAL_S: Final = 0.2
_SWAP_TIMEOUT_S: Final = 600.0
_LONE_CALLS: Final = 10
_BURSTS: Final = 40
_LARGEST_BURST: Final = 32
_NOISE: Final = 0.01
_MEBIBYTE: Final = 1 << 20


@dataclass
class Caller:
    """Sends distinct jobs, and waits for their replies."""

    client: heimdall.BlockingClient
    capture: heimdall.Capture
    rng: np.random.Generator = field(default_factory=lambda: np.random.default_rng(0))

    def call(self) -> tuple[str, float]:
        """Return the version that has answered a job, and the seconds that it took."""
        samples = np.asarray(self.capture.samples)
        job = replace(self.capture, samples=samples * self.rng.normal(1, _NOISE, samples.shape).astype(np.float32))
        started = time.monotonic()
        return self.client.locate(job, timeout=_SWAP_TIMEOUT_S).model_version, time.monotonic() - started

    def until_version(self, version: str) -> None:
        """Call regularly until a version answers."""
        deadline = time.monotonic() + _SWAP_TIMEOUT_S
        while (answer := self.call())[0] != version:
            if time.monotonic() > deadline:
                raise LocalStackError(f"version {version} does not serve after {_SWAP_TIMEOUT_S:g} s")
            time.sleep(max(0.0, _CALL_INTERVAL_S - answer[1]))

    def bursts_s(self) -> list[float]:
        """Send bursts of changing size, and return the latency of every call."""
        sizes = self.rng.integers(1, _LARGEST_BURST, _BURSTS, endpoint=True)
        with ThreadPoolExecutor(_LARGEST_BURST) as callers:
            bursts = (list(callers.map(lambda _: self.call()[1], range(size))) for size in sizes)
            return list(itertools.chain.from_iterable(bursts))


def main(argv: Sequence[str] | None = None) -> int:
    """Print a line of figures."""
    parser = argparse.ArgumentParser(prog="python -m bench.large", description=__doc__)
    parser.add_argument("--workload", choices=INLINE_IQ, default="convnext")
    parser.add_argument("--swaps", type=int, default=3)
    parser.add_argument("--processes", type=int, default=1)
    parser.add_argument("--bursts", action="store_true", help=f"also time bursts of 1 to {_LARGEST_BURST} calls")
    options = parser.parse_args(argv)
    return run_command(lambda: _run(options))


def _run(options: argparse.Namespace) -> int:
    workload = WORKLOADS[options.workload]
    with Stack.running() as stack, heimdall.BlockingClient(stack.broker.url) as client:
        later = _register(stack, workload, options.swaps)
        caller, started = Caller(client, capture_of(workload)), time.monotonic()
        with _worker(stack, options.processes) as worker, _watching_memory(worker.pid) as memory:
            worker.wait_ready()
            caller.call()
            figures = {"start_s": time.monotonic() - started}
            figures["call_ms"] = 1000 * median(caller.call()[1] for _ in range(_LONE_CALLS))
            figures["steady_mib"] = _pss_mib(worker.pid)
            if later:
                figures["swap_s"] = median(_swap_s(stack, worker, caller, version) for version in later)
            if options.bursts:
                figures["burst_p95_ms"] = 1000 * float(np.quantile(caller.bursts_s(), 0.95))
            figures["peak_mib"] = max(memory)
    print(f"{machine()}; {options.processes} process(es); {options.swaps} swaps")
    print("large:", *(f"{name}={value:.0f}" for name, value in figures.items()))
    return 0


def _register(stack: Stack, workload: Workload, swaps: int) -> list[str]:
    """Register the model as production, and log further versions without a contract. Return their numbers."""
    model, folder = onnx.load(workload.model()), stack.directory / "logged"
    contract = stack.directory / CONTRACT_NAME
    contract.write_text(next(entry.value for entry in model.metadata_props if entry.key == METADATA_KEY))
    model.ClearField("metadata_props")
    folder.mkdir()
    onnx.save(model, folder / MODEL_NAME, save_as_external_data=True, location="weights")
    registry = Registry(stack.tracking_uri, DEFAULT_NAME)
    registry.register(folder / MODEL_NAME, contract=contract, alias=PRODUCTION)
    registry.allow_inheritance()
    mlflow = load_mlflow().MlflowClient(stack.tracking_uri, stack.tracking_uri)
    return [str(mlflow.create_model_version(DEFAULT_NAME, folder.as_uri()).version) for _ in range(swaps)]


@contextmanager
def _worker(stack: Stack, processes: int) -> Iterator[ServiceProcess]:
    settings = {"HEIMDALL_STATE_DIR": str(stack.directory / "state"), "HEIMDALL_PROCESSES": str(processes)}
    worker = ServiceProcess(WORKER, stack.worker_env() | settings)
    try:
        worker.start()
        yield worker
    except LocalStackError, heimdall.HeimdallError:
        print(worker.log_text(), file=sys.stderr)
        raise
    finally:
        worker.close()


def _swap_s(stack: Stack, worker: ServiceProcess, caller: Caller, version: str) -> float:
    mlflow = load_mlflow().MlflowClient(stack.tracking_uri, stack.tracking_uri)
    mlflow.set_registered_model_alias(DEFAULT_NAME, PRODUCTION, version)
    started = time.monotonic()
    psutil.Process(worker.pid).send_signal(signal.SIGHUP)
    caller.until_version(version)
    took_s = time.monotonic() - started
    print(f"version {version} serves after {took_s:.1f} s, with {_pss_mib(worker.pid):.0f} MiB", flush=True)
    return took_s


@contextmanager
def _watching_memory(pid: int) -> Iterator[list[float]]:
    """Yield a list that fills with readings of a process tree's memory, in MiB."""
    readings, done = [_pss_mib(pid)], threading.Event()

    def watch() -> None:
        while not done.wait(_SAMPLE_INTERVAL_S):
            readings.append(_pss_mib(pid))

    with ThreadPoolExecutor(1) as thread:
        thread.submit(watch)
        try:
            yield readings
        finally:
            done.set()


def _pss_mib(pid: int) -> float:
    total = 0
    for member in tree([pid]):
        with suppress(psutil.Error):
            total += psutil.Process(member).memory_full_info().pss
    return total / _MEBIBYTE


if __name__ == "__main__":
    sys.exit(main())
