"""Make `--help` show what to type after an option, instead of Python types such as `<bool>` and `<list[str]>`."""

from typing import Any, Final

import typer.core

_PLACEHOLDERS: Final = {"bool": "", "str": "TEXT", "int": "N", "float": "NUMBER"}


def show_plain_types() -> None:
    """Replace the method with which typer describes a parameter's type. Old versions lack it, and show no types.

    A metavar is not enough: typer still shows the types of all arguments, and of its own options such as `--help`.
    """
    for kind in (typer.core.TyperOption, typer.core.TyperArgument):
        kind.display_type_rich = _placeholder  # type: ignore[method-assign,assignment]


def _placeholder(parameter: Any, ctx: Any) -> str:
    is_option = isinstance(parameter, typer.core.TyperOption)
    if is_option and parameter.metavar is not None:
        return str(parameter.metavar)
    shown = str(parameter.display_type(ctx)).strip("<>").removeprefix("list[").removesuffix("]").removesuffix(" range")
    if "|" in shown:  # The values to choose from.
        return shown
    return _PLACEHOLDERS.get(shown, shown.upper()) if is_option else ""
