"""`heimdall up`: run servers, a worker, the gateway and the map on this machine.

The exit code is 0 after Ctrl-C, and 1 if a component fails to start or exits. It is 2 if an option, the model or the
folder is invalid, or if `heimdall up` is already running.
"""

import os
import shlex
import shutil
import signal
import sys
import time
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Final
from urllib.parse import urlsplit

import typer

from heimdall.client.local import Locator
from heimdall.errors import HeimdallError
from heimdall.inference.builtin import BUILTIN
from heimdall_apps.cli.commands.ctl.options import DEFAULT_NAME, check_name
from heimdall_apps.cli.console.exits import ExitCode, command_app, error_exit
from heimdall_apps.cli.console.messages import stderr
from heimdall_apps.cli.options.parameters import option
from heimdall_apps.stack import up_state
from heimdall_apps.stack.errors import AlreadyRunning, ForeignFolder, LocalStackError
from heimdall_apps.stack.foreign_registry import ForeignRegistry
from heimdall_apps.stack.installation import Installation, running
from heimdall_apps.stack.source import Source
from heimdall_apps.web.access import link_to
from worker.config import Settings

_POLL_S: Final = 0.5
_SERVICES_NEED: Final = ("fastapi", "uvicorn", "nicegui", "mlflow")
_GUIDE: Final = """\
Heimdall is running, with version {version} of its model. Ctrl-C stops everything.

  map       {link}
  gateway   {gateway}
  worker    {worker}   (/health/ready, /metrics, /model/info)
  folder    {folder}   (logs; {keeps})

Results expire after {life_s} s (HEIMDALL_RESULT_TTL_S).

Your own programs need these environment variables; the `heimdall` commands do not:

{exports}

In another terminal:

  {heimdall} locate {recordings}"""

Model = Annotated[
    str | None,
    typer.Option(
        metavar="FILE.onnx",
        description=(
            "The model to put into production: an .onnx file, or `builtin`. Default: the same model as last time, or "
            "the built-in one on the first run."
        ),
    ),
]
TrackingUri = Annotated[
    str | None,
    option(
        "--tracking-uri URI",
        "Serve from your own MLflow, instead of a private registry. Nothing is registered or promoted there.",
    ),
]
Name = Annotated[
    str | None,
    option(
        "--name NAME",
        "With --tracking-uri: the registered model. Default: HEIMDALL_MODEL_NAME, MLFLOW_MODEL_NAME, or heimdall.",
        callback=check_name,
    ),
]
Temporary = Annotated[bool, option("--temporary", "Start with an empty registry, and keep nothing.")]
Servers = Annotated[
    Source | None,
    typer.Option(
        metavar="installed|containers|conda-forge",
        description=(
            "Where RabbitMQ and Redis come from. Default: the same source as last time, or the first one that is "
            "available."
        ),
    ),
]

app = command_app()


@app.command(
    epilog=(
        "Everything listens on 127.0.0.1 only. RabbitMQ and Redis get a password, and the gateway and the map get a "
        "token. Other heimdall commands use these servers if you give them no URL. Registry, queues "
        f"and results are kept in ~/.local/share/heimdall/up, or in the folder that {up_state.DIRECTORY_VARIABLE} "
        "names. Servers that are missing are downloaded from conda-forge to ~/.cache/heimdall. The worker reads its "
        "usual settings from the environment. It has up to one process per core, unless HEIMDALL_PROCESSES is set."
    )
)
def up(
    *,
    model: Model = None,
    temporary: Temporary = False,
    servers: Servers = None,
    tracking_uri: TrackingUri = None,
    name: Name = None,
) -> None:
    """Run RabbitMQ, Redis, a model registry, a worker, the gateway and the map on this machine, until Ctrl-C."""
    messages = stderr(soft_wrap=True)
    if missing := [package for package in _SERVICES_NEED if find_spec(package) is None]:
        remedy = 'in Heimdall\'s folder, run pip install ".[up]"'
        raise error_exit("up", f"{', '.join(missing)} not installed: {remedy}", ExitCode.USAGE)
    served = _foreign_registry(tracking_uri, name, model) or _checked(model)
    # Also SIGINT, because shells start background commands with it ignored. With nohup, SIGHUP stays ignored.
    hangup = [] if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else [signal.SIGHUP]
    for number in (signal.SIGINT, signal.SIGTERM, *hangup):
        signal.signal(number, signal.default_int_handler)
    folder = up_state.directory()
    try:
        with running(folder, served, temporary=temporary, source=servers, say=messages.print) as installation:
            typer.echo(_guide(installation, folder, served, temporary=temporary))
            while True:
                installation.check()
                time.sleep(_POLL_S)
    except KeyboardInterrupt:
        messages.print("stopped")
    except (AlreadyRunning, ForeignFolder) as error:
        raise error_exit("up", error, ExitCode.USAGE) from None
    except (LocalStackError, HeimdallError, OSError) as error:
        raise error_exit("up", error, ExitCode.FAILED) from None


def _foreign_registry(tracking_uri: str | None, name: str | None, model: str | None) -> ForeignRegistry | None:
    """Return the user's own registry if the options name one. It is read now, so that a mistake shows at once."""
    if tracking_uri is None:
        if name is not None:
            raise error_exit("up", "--name needs --tracking-uri", ExitCode.USAGE)
        return None
    if model is not None:
        reason = "--model would change the roll-out in your MLflow: omit it, and use `heimdall model register`"
        raise error_exit("up", reason, ExitCode.USAGE)
    name = name or next(filter(None, map(os.environ.get, up_state.NAME_VARIABLES)), DEFAULT_NAME)
    try:
        registry = ForeignRegistry.at(tracking_uri, name)
        registry.state()
    except HeimdallError as error:
        raise error_exit(
            "up", f"the model {name} of --tracking-uri cannot be served: {error}", ExitCode.USAGE
        ) from None
    return registry


def _checked(model: str | None) -> Path | None:
    """Validate the `--model` argument and return the model's path.

    An invalid model is rejected up front, because the registry would otherwise keep it in production.
    """
    if model is None:
        return None
    if model == "builtin":
        return BUILTIN
    try:
        Locator(model)
    except HeimdallError as error:
        raise error_exit("up", f"--model {model}: {error}", ExitCode.USAGE) from None
    from worker.rollout.onnx_file import read_onnx  # noqa: PLC0415 - imports onnx

    if read_onnx(Path(model)).weights:
        remedy = "start without --model, and use `heimdall model register`"
        raise error_exit(
            "up",
            f"--model {model}: the model's weights are in separate files, which --model does not support; {remedy}",
            ExitCode.USAGE,
        )
    return Path(model)


def _guide(installation: Installation, folder: Path, model: Path | ForeignRegistry | None, *, temporary: bool) -> str:
    kept = "queues and results" if isinstance(model, ForeignRegistry) else "registry, queues and results"
    return _GUIDE.format(
        version=installation.version,
        link=link_to(installation.services["map"].http_url, installation.token),
        life_s=Settings().result_ttl_s,
        folder=folder,
        heimdall="heimdall" if shutil.which("heimdall") else shlex.quote(sys.argv[0]),
        recordings="--receivers receivers.csv --in-order A.wav B.wav C.wav"
        if model in (None, BUILTIN)
        else "RECORDING",
        keeps="nothing else is kept" if temporary else f"{kept}, kept for the next run",
        exports="\n".join(_export(name, value) for name, value in installation.variables.items()),
        **{name: service.http_url for name, service in installation.services.items()},
    )


def _export(name: str, value: str) -> str:
    """Return the line that sets a variable. The password of the user's own MLflow must not end up in a log."""
    if name == "HEIMDALL_MLFLOW_TRACKING_URI" and urlsplit(value).password:
        return f"  # and {name}, as you gave it with --tracking-uri"
    return f"  export {name}={shlex.quote(value)}"
