"""`heimdall demo`: locate simulated transmitters, and show how near the fixes are."""

from enum import StrEnum
from pathlib import Path
from typing import Annotated

import typer

from heimdall.errors import CaptureError, HeimdallError, ModelRejected
from heimdall.inference.builtin import BUILTIN
from heimdall_apps.cli.console.exits import ExitCode, command_app, error_exit
from heimdall_apps.cli.console.messages import stdout
from heimdall_apps.cli.options.parameters import option
from heimdall_apps.demo import TORINO_MODEL


class NetworkName(StrEnum):
    """The simulated networks."""

    TORINO = "torino"
    NORTHWEST = "northwest"


app = command_app()


@app.command(
    epilog=(
        "The demo starts its own servers, as `heimdall up` does. If it cannot, it says so and locates in this "
        "process. Exit codes: 0 every job has a fix; 1 some job has no fix; 2 wrong option or model; 3 a server "
        "failed."
    )
)
def demo(  # noqa: PLR0913 - a command's options
    network: Annotated[
        NetworkName,
        typer.Argument(
            metavar="NETWORK",
            description="`torino` (the default) has sixteen simulated receivers around Torino, and `northwest` has "
            "seven in north-west Italy.",
        ),
    ] = NetworkName.TORINO,
    *,
    local: Annotated[bool, option("--local", "Locate in this process, without any server.")] = False,
    model: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE.onnx",
            description=(
                "An ONNX model file with its contract. Default: the demo's own model for torino, and the built-in "
                "model for northwest."
            ),
        ),
    ] = None,
    echoes: Annotated[bool, typer.Option(metavar="", description="Simulate multipath at each receiver.")] = True,
    jobs: Annotated[int, typer.Option(ge=1, le=10_000, metavar="N", description="Number of transmitters.")] = 60,
    seed: Annotated[
        int, typer.Option(ge=0, metavar="N", description="Random seed. The same seed gives the same scenes.")
    ] = 1,
    out: Annotated[Path, typer.Option(metavar="FOLDER", description="Folder for the GeoJSON file and the map.")] = Path(
        "out/demo"
    ),
) -> None:
    """Locate simulated transmitters through a real broker and worker, and compare the fixes with the truth."""
    try:
        from heimdall.simulation.network import NETWORKS  # noqa: PLC0415
        from heimdall.simulation.scenes import FreshScene, fresh_scenes  # noqa: PLC0415
        from heimdall.simulation.simulator import Conditions  # noqa: PLC0415
        from heimdall_apps.demo.run import WITH_ECHOES, run  # noqa: PLC0415 - these need the extra
    except ImportError as error:
        remedy = 'in Heimdall\'s folder, run pip install ".[local]", or ".[up]" for real servers'
        raise error_exit(
            "demo", f"packages that it needs are not installed ({error}): {remedy}", ExitCode.USAGE
        ) from None
    console, conditions = stdout(), WITH_ECHOES if echoes else Conditions()
    model = model or (TORINO_MODEL if network is NetworkName.TORINO else BUILTIN)

    def simulate() -> list[FreshScene]:
        console.print(f"simulating {jobs} scenes ({NETWORKS[network].title}; {conditions}) …", soft_wrap=True)
        return list(fresh_scenes(NETWORKS[network], jobs, seed, conditions=conditions))

    try:
        out.mkdir(parents=True, exist_ok=True)
        complete = run(simulate, model, out, console, local=local)
    except (CaptureError, ModelRejected) as error:
        raise error_exit("demo", error, ExitCode.USAGE) from None
    except HeimdallError as error:
        raise error_exit(
            "demo", f"{error}\nTo run the demo without servers, give --local", ExitCode.UNREACHABLE
        ) from None
    except OSError as error:
        raise error_exit("demo", error, ExitCode.USAGE) from None
    raise typer.Exit(ExitCode.DONE if complete else ExitCode.FAILED)
