"""`heimdall record`: record several KiwiSDRs at the same time, with GNSS timestamps."""

import asyncio
import os
import re
import shlex
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Final

import typer

from heimdall.errors import CaptureError
from heimdall.inputs.kiwi.connection import Address
from heimdall.inputs.kiwi.folder import Folder
from heimdall.inputs.kiwi.recording import Plan, Recorder, TooFewReceivers
from heimdall.inputs.text.quantities import parse_quantity
from heimdall.numerics.geo.sites import FEWEST_RECEIVERS
from heimdall.wire.sigmf import MAX_CHANNELS
from heimdall_apps.cli.console.exits import INTERRUPTED, ExitCode, command_app, error_exit, reporting_errors
from heimdall_apps.cli.console.messages import stderr
from heimdall_apps.cli.options.parameters import option

_FREQUENCIES_HZ: Final = (5e3, 1e11)
"""The range of accepted centre frequencies.

A lower value probably lacks its unit, and would put the passband below 0 Hz. The upper limit allows for downconverters.
"""
PASSWORD_PREFIX: Final = "HEIMDALL_KIWI_PASSWORD_"  # noqa: S105 - the name of a variable
"""Each receiver has a variable of its own, so that no password goes to somebody else's receiver."""

Kiwis = Annotated[
    list[str],
    option(
        "--kiwi HOST:PORT",
        "Address of a KiwiSDR; give three or more. To name it, write NAME=HOST:PORT. If it needs a password, set "
        f"the variable {PASSWORD_PREFIX}NAME, or write :PASSWORD@HOST:PORT, which other local users can see.",
    ),
]
Frequency = Annotated[str, option("--freq FREQ", "Centre frequency: 77.5k, 9.996M.")]
Out = Annotated[Path, option("--out FOLDER", "Folder for the WAV files and receivers.csv.")]
# A file's name has whole seconds, and a round is held in memory: 24 MB per receiver at most.
Duration = Annotated[int, option("--duration SECONDS", "Length of each file.", ge=1, le=300)]
Repeat = Annotated[
    int,
    option(
        "--repeat N",
        "Number of consecutive files to record from each receiver, for example for `heimdall locate --watch`.",
        ge=1,
    ),
]
Ident = Annotated[str, option("--ident TEXT", "The user name that the receivers display, such as your call sign.")]

app = command_app()


@app.command(
    epilog=(
        "These receivers belong to other people, so keep recordings short. A failed connection is not retried. Exit "
        "codes: 0 written; 2 wrong input; 3 fewer than three receivers are left. Example: heimdall record --kiwi "
        "a.example:8073 --kiwi b.example:8073 --kiwi c.example:8073 --freq 77.5k --out dcf77"
    ),
)
def record(  # noqa: PLR0913 - a command's options
    *, kiwi: Kiwis, freq: Frequency, out: Out, duration: Duration = 30, repeat: Repeat = 1, ident: Ident = "Heimdall"
) -> None:
    """Record KiwiSDRs at the same time, and print the command that locates the files."""
    messages = stderr(soft_wrap=True)

    def warn(doubt: str) -> None:
        messages.print(f"! {doubt}", style="yellow")

    def written(files: list[Path]) -> None:
        typer.echo(shlex.join(map(str, ["heimdall", "locate", "--local", "--receivers", folder.table, *files])))

    with reporting_errors(messages):
        frequency_hz = _frequency_hz(freq)
        plan = Plan(
            addresses=_addresses(kiwi), frequency_hz=frequency_hz, duration_s=duration, rounds=repeat, ident=ident
        )
        folder = Folder(out, frequency_hz)
        rounds = f"{repeat} times " if repeat > 1 else ""
        messages.print(f"recording {len(kiwi)} receivers for {rounds}{duration} s; press Ctrl-C to stop", style="dim")
        try:
            asyncio.run(Recorder(plan, folder, warn, written).run())
        except TooFewReceivers as error:
            raise error_exit("record", error, ExitCode.UNREACHABLE) from None
        except KeyboardInterrupt:
            raise typer.Exit(INTERRUPTED) from None


def _frequency_hz(text: str) -> int:
    """Parse `--freq`, rounded to whole hertz because it becomes part of the file names."""
    frequency_hz = parse_quantity(text, "--freq")
    if not _FREQUENCIES_HZ[0] <= frequency_hz <= _FREQUENCIES_HZ[1]:
        raise CaptureError(
            f"--freq {text}: {frequency_hz:g} Hz is outside a KiwiSDR's range; write the frequency like 77.5k or 9.996M"
        )
    return round(frequency_hz)


def _addresses(texts: list[str]) -> tuple[Address, ...]:
    addresses = tuple(_with_password(Address.parse(text)) for text in texts)
    if twice := [address for address in addresses if addresses.count(address) > 1]:
        raise CaptureError(f"--kiwi {twice[0]} is given twice")
    if not FEWEST_RECEIVERS <= len(addresses) <= MAX_CHANNELS:
        raise CaptureError(f"a fix needs {FEWEST_RECEIVERS} to {MAX_CHANNELS} receivers: give --kiwi for each")
    return addresses


def _with_password(address: Address) -> Address:
    """Add the password from the variable that ends with the receiver's name, or else with its host."""
    variable = PASSWORD_PREFIX + re.sub(r"[^A-Z0-9]", "_", (address.name or address.url.host or "").upper())
    return replace(address, password=address.password or os.environ.get(variable, ""))
