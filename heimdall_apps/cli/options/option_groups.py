"""Groups of options that several commands share."""

from collections.abc import Callable, Iterator
from dataclasses import MISSING, fields, is_dataclass
from functools import wraps
from inspect import Parameter, Signature, signature
from typing import Any

import typer

from heimdall_apps.cli.console.exits import ExitCode
from heimdall_apps.cli.console.messages import stderr
from heimdall_apps.cli.options.applying import objections


def grouped(command: Callable[..., None]) -> Callable[..., None]:
    """Decorate a command so that it can take groups of options as dataclasses.

    Typer sees each dataclass field as a separate option. Incompatible options are rejected before the command starts.
    """
    parameters = signature(command).parameters.values()
    groups: dict[str, Any] = {
        parameter.name: parameter.annotation for parameter in parameters if is_dataclass(parameter.annotation)
    }
    options = [option for parameter in parameters for option in _options(parameter)]
    options.append(Parameter("context", Parameter.KEYWORD_ONLY, annotation=typer.Context))

    @wraps(command)
    def with_groups(context: typer.Context, **given: Any) -> None:
        _check(command.__name__.removesuffix("_command"), context)
        made = {name: group(**{f.name: given.pop(f.name) for f in fields(group)}) for name, group in groups.items()}
        command(**given, **made)

    with_groups.__signature__ = Signature(options)  # type: ignore[attr-defined]  # Read by `inspect.signature`.
    with_groups.__annotations__ = {option.name: option.annotation for option in options}
    return with_groups


def _check(command: str, context: typer.Context) -> None:
    sources = {option.opts[0]: context.get_parameter_source(option.name or "") for option in context.command.params}
    typed = [name for name, source in sources.items() if source and source.name == "COMMANDLINE"]
    found = list(objections(command, typed))
    refused = [text for text, is_harmless in found if not is_harmless]
    if refused:
        for text in refused:
            stderr().print(f"heimdall: {text}", soft_wrap=True)
        raise typer.Exit(ExitCode.USAGE)
    for text, _ in found:
        stderr().print(f"warning: {text}", soft_wrap=True)


def _options(parameter: Parameter) -> Iterator[Parameter]:
    if not is_dataclass(parameter.annotation):
        yield parameter
        return
    for field in fields(parameter.annotation):
        default = Parameter.empty if field.default is MISSING else field.default
        yield Parameter(field.name, Parameter.KEYWORD_ONLY, default=default, annotation=field.type)
