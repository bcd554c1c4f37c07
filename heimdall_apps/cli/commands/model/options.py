"""Options shared by the commands of `heimdall model`."""

import os
import sys
from dataclasses import dataclass
from enum import Enum, StrEnum
from pathlib import Path
from typing import Annotated, Any, Final

import orjson
import typer

from heimdall.inference.model.addresses import ADDRESS_HELP, CONTRACT_HELP
from heimdall.infra.whole_files import holds_something_else, write_whole
from heimdall_apps.cli.commands.model.inputs import NoSuchModel
from heimdall_apps.cli.options.parameters import option
from worker.runtime.child import ChildLimits

_MEBIBYTE: Final = 1024 * 1024
_UTF16_CONTRACT: Final = rb"\A\xff\xfe.*" + '"inputs"'.encode("utf-16-le")
"""A contract as PowerShell's `>` saves it."""


class Alias(StrEnum):
    """The registry aliases that can be assigned to a model version."""

    PRODUCTION = "production"
    CANARY = "canary"
    SHADOW = "shadow"
    NONE = "none"


ModelArgument = Annotated[str, typer.Argument(metavar="MODEL", description=ADDRESS_HELP)]
Contract = Annotated[Path | None, option("--contract FILE", CONTRACT_HELP)]
Recordings = Annotated[
    list[Path],
    typer.Argument(
        metavar="RECORDING",
        description="SigMF recordings, or folders of them, such as the jobs that workers save to HEIMDALL_KEEP_TO.",
    ),
]
MaxBatch = Annotated[int, option("--max-batch N", "Largest batch size to test.", ge=1, le=1024)]
Metrics = Annotated[
    list[str] | None,
    option("--metric KEY=VALUE", "Metric to record with the version; repeatable."),
]


@dataclass(frozen=True, slots=True)
class RunOptions:
    """Limits of the child process that runs the model."""

    time_limit: Annotated[
        float, option("--time-limit SECONDS", "CPU time limit for running the model, in seconds.", ge=1)
    ] = 300.0
    memory_mib: Annotated[int, option("--memory-mib MIB", "Memory limit for running the model, in MiB.", ge=256)] = 4096

    @property
    def limits(self) -> ChildLimits:
        """The child process's resource limits, converted to seconds and bytes."""
        return ChildLimits(self.time_limit, self.memory_mib * _MEBIBYTE)


@dataclass(frozen=True, slots=True)
class ProviderOptions:
    """The execution providers on which to run the model. By default, they are a worker's."""

    providers: Annotated[
        str,
        option(
            "--providers NAMES",
            "ONNX Runtime's execution providers, in order of preference, separated by commas.",
            envvar=["HEIMDALL_PROVIDERS", "ONNXRUNTIME_PROVIDERS"],
        ),
    ] = "CPUExecutionProvider"
    provider_options: Annotated[
        str, option("--provider-options JSON", "The options of each provider.", envvar="HEIMDALL_PROVIDER_OPTIONS")
    ] = ""
    provider_fallback: Annotated[
        bool,
        option("--provider-fallback", "Skip a provider that cannot start.", envvar="HEIMDALL_PROVIDER_FALLBACK"),
    ] = False

    @property
    def session(self) -> dict[str, Any]:
        """The choice, as `SessionOptions.in_child` takes it. Raise NoSuchModel if the options are not valid."""
        from worker.config.aliases import overriding, provider_names  # noqa: PLC0415 - the settings import slowly
        from worker.config.provider_options import parse_provider_options  # noqa: PLC0415

        try:
            options = parse_provider_options(self.provider_options)
        except ValueError as error:
            raise NoSuchModel(f"--provider-options {error}") from None
        fallback = self.provider_fallback or overriding(os.environ).get("provider_fallback", False)
        return {"providers": provider_names(self.providers), "fallback": fallback, "provider_options": options}


class FileKind(Enum):
    """What a command writes, and how every such file begins."""

    CONTRACT = rb'(?s)\A(?:\xef\xbb\xbf)?\s*\{.*"(?:inputs|uncertainty)"\s*:|' + _UTF16_CONTRACT
    TRAINING_SET = rb"\APK\x03\x04"
    MODEL = rb"\A\x08"


def check_output(output: Path, kind: FileKind, *, force: bool) -> None:
    """Raise `NoSuchModel` if a file cannot be written at this path, or exists and is not to be replaced.

    With `force`, a file of the same kind is replaced.

    Raises:
        CaptureError: the file is a recording, which not even `force` replaces.
    """
    if output.is_dir():
        raise NoSuchModel(f"{output}: is a folder")
    if not output.absolute().parent.is_dir():
        raise NoSuchModel(f"{output}: its folder does not exist")
    if not output.exists():
        return
    from heimdall.inputs.files.overwriting import refuse_overwriting  # noqa: PLC0415 - the file readers import slowly

    refuse_overwriting(output, (), "the output", own_suffix=".npz")
    if holds_something_else(output, kind.value):
        written = kind.name.lower().replace("_", " ")
        raise NoSuchModel(f"{output}: this would overwrite a file that is no {written}: choose another name")
    if not force:
        raise NoSuchModel(f"{output} already exists: give --force to replace it")


@dataclass(frozen=True, slots=True)
class Target:
    """Where to write a contract."""

    output: Annotated[Path | None, option("-o --output FILE", "The file to write. Default: standard output.")] = None
    force: Annotated[bool, option("--force", "Replace the output if it exists.")] = False

    def check(self) -> None:
        """Check that the output path is usable, and that an existing file is overwritten only with --force."""
        if self.output is not None:
            check_output(self.output, FileKind.CONTRACT, force=self.force)

    def write(self, contract: dict[str, Any]) -> None:
        """Write the contract as JSON."""
        text = orjson.dumps(contract, option=orjson.OPT_INDENT_2 | orjson.OPT_APPEND_NEWLINE)
        if self.output is None:
            sys.stdout.buffer.write(text)
            sys.stdout.buffer.flush()
        else:
            write_whole(self.output, text)
