"""Entry point of the worker: read the settings, configure logs, run the service."""

import gc
import os
import signal
import sys

if sys.platform == "win32":
    sys.exit("heimdall-worker runs on Linux: use WSL or a container. The `heimdall` commands work on Windows.")

# Until the service installs its own handlers, there is nothing to finish, and no model to reload. An exception could
# interrupt anything, such as the event loop's own start, and end in a traceback.
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
signal.signal(signal.SIGINT, lambda *_: os._exit(0))
signal.signal(signal.SIGHUP, lambda *_: None)
# Imported objects are never freed. Garbage collection during imports would take a tenth of the start's CPU time.
# Afterwards it is needed: a process that waits for a server, or serves HTTP for others, leaves reference cycles behind.
gc.disable()
# One core computes features while the other runs the model, so matrix products must not use several threads.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

import asyncio
import threading
from argparse import ArgumentParser
from contextlib import ExitStack, suppress
from functools import partial
from secrets import token_hex

try:
    import structlog
    import uvloop
    from pydantic import ValidationError

    from worker.config import ENV_PREFIX, Settings, ignored_variables, refusals, unknown_variables
    from worker.operate.processes.count import count_processes
    from worker.operate.processes.front import Front
    from worker.operate.processes.supervisor import Supervisor
    from worker.runtime.errors import SettingRefused
    from worker.runtime.folders import shared_state_folder
    from worker.service import Service
    from worker.telemetry import tracing
    from worker.telemetry.logs import configure
except ModuleNotFoundError as missing:
    print(  # noqa: T201
        f"heimdall-worker: the extra `worker` is not installed ({missing}); in Heimdall's folder, run pip install "
        '".[worker]"',
        file=sys.stderr,
    )
    sys.exit(2)

gc.freeze()
gc.enable()

log = structlog.get_logger(__name__)

TRACES_S = 1.0
"""Timeout for exporting the remaining traces at shutdown, in case the collector does not respond."""
EXIT_S = TRACES_S + 1.0
"""Time allowed for the process to exit after the service has stopped."""
SWITCH_INTERVAL_S = 0.0002
"""Longest time that a thread may hold the GIL while another thread waits for it.

Processing a job releases and reacquires the GIL dozens of times. If another thread is busy reading the model registry,
the job waits for this whole interval each time. Python's default of 5 ms would add up to a long delay.
"""


def main() -> int:
    """Run the worker and return its exit code."""
    _read_options()
    try:
        settings = Settings()
    except ValidationError as error:
        for refusal in refusals(error):
            print(f"heimdall-worker: {refusal}", file=sys.stderr)  # noqa: T201
        return SettingRefused.exit_code
    except ValueError as error:
        print(f"heimdall-worker: {error}", file=sys.stderr)  # noqa: T201
        return SettingRefused.exit_code
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    configure(settings.log_level, settings.log_format, settings.instance)
    for name, known in unknown_variables(os.environ).items():
        log.warning("settings.unknown", variable=name, resembles=known)
    for name, reason in ignored_variables(settings, os.environ).items():
        log.warning("settings.ignored", variable=name, reason=reason)
    try:
        count = count_processes(settings)
        return _serve(settings) if count == 1 else _supervise_sharing_models(settings, count)
    except SettingRefused as error:
        log.critical("settings.refused", error=str(error))
        return error.exit_code


def _read_options() -> None:
    """Parse the command line and copy its options to the environment, overriding the variables already set."""
    parser = ArgumentParser("heimdall-worker", description="Serve jobs. Settings come from HEIMDALL_* variables.")
    parser.add_argument(
        "--processes",
        metavar="N",
        help="number of worker processes, or `auto` for one per core, as far as memory allows",
    )
    if (processes := parser.parse_args().processes) is not None:
        os.environ[f"{ENV_PREFIX}PROCESSES"] = processes


def _serve(settings: Settings, address: str | None = None) -> int:
    """Run the service in this process and return the exit code. `address` is passed on to `Service`."""
    configure(settings.log_level, settings.log_format, settings.instance)
    tracing.configure(settings.instance, settings.queue)

    async def serve() -> int:
        try:
            code = await Service(settings, address).run()
            _exit_within(EXIT_S, code)
            return code
        finally:
            await asyncio.to_thread(tracing.shutdown, TRACES_S)

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        code = runner.run(serve())
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)  # The rest is short, and must not be interrupted.
    return code


def _exit_within(seconds: float, code: int) -> None:
    """Force the process to exit after `seconds`, even if threads are still running.

    Python normally waits for all threads, but a thread may hang for ever in model inference or on a disconnected
    network drive.
    """

    def force_exit() -> None:
        still_running = {thread.name for thread in threading.enumerate() if not thread.daemon} - {
            threading.main_thread().name
        }
        log.warning("service.threads_left", threads=sorted(still_running))
        os._exit(code)

    timer = threading.Timer(seconds, force_exit)
    timer.daemon = True
    timer.start()


def _supervise_sharing_models(settings: Settings, count: int) -> int:
    """Run several processes. Without a state folder, they get a temporary one, so that they share each version."""
    with ExitStack() as exits:
        if settings.state_dir is None:
            with suppress(OSError):  # Each download then says what is wrong with the temporary folder.
                settings = settings.model_copy(update={"state_dir": exits.enter_context(shared_state_folder())})
        return _supervise(settings, count)


def _supervise(settings: Settings, count: int) -> int:
    """Run `count` worker processes, plus one process that serves their combined HTTP endpoints."""
    token = token_hex(8)
    addresses = {f"{settings.instance}-{number}": f"\0heimdall-{token}-{number}" for number in range(1, count + 1)}
    workers = {
        name: partial(_serve, settings.model_copy(update={"instance": name}), address)
        for name, address in addresses.items()
    }
    return Supervisor(workers, partial(_serve_http, addresses, settings)).run()


def _serve_http(addresses: dict[str, str], settings: Settings) -> int:
    """Run the process that serves HTTP for the workers at these addresses."""
    asyncio.run(Front(addresses).serve(settings.http_host, settings.http_port))
    return 0


if __name__ == "__main__":
    sys.exit(main())
