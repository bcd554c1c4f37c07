"""What `--help` shows after an option's name: what the user must type there, and nothing for a switch."""

from typing import Any, Final

import typer.core

_WORDS: Final = {"bool": "", "str": "TEXT", "int": "N", "float": "NUMBER", "path": "PATH", "file": "FILE"}


def show_plain_types() -> None:
    """Replace Python's types, such as `<bool>` and `<list[str]>`. Typer has no setting for it; old ones need none."""
    for kind in (typer.core.TyperOption, typer.core.TyperArgument):
        kind.display_type_rich = _plain_type  # type: ignore[method-assign,assignment]


def _plain_type(parameter: Any, ctx: Any) -> str:
    if isinstance(parameter, typer.core.TyperOption) and parameter.metavar is not None:
        return parameter.metavar
    shown = str(parameter.display_type(ctx)).strip("<>").removeprefix("list[").removesuffix("]").removesuffix(" range")
    if "|" in shown:  # Choices.
        return shown
    return "" if isinstance(parameter, typer.core.TyperArgument) else _WORDS.get(shown, shown.upper())
