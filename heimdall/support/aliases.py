"""Keep moved modules importable under their old names, such as those in `client`, `schemas` and `worker`."""

import sys
from collections.abc import Mapping, Sequence
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType


class _Aliases(MetaPathFinder, Loader):
    def __init__(self, moved: Mapping[str, str | None], renamed: Mapping[str, Mapping[str, str]]) -> None:
        self._moved = moved
        self._renamed = renamed

    def find_spec(self, fullname: str, path: Sequence[str] | None, *_: object) -> ModuleSpec | None:
        if fullname not in self._moved or _user_has_module(fullname, path or ()):
            return None
        return ModuleSpec(fullname, self, is_package=self._moved[fullname] is None)

    def exec_module(self, module: ModuleType) -> None:
        if successor := self._moved[module.__name__]:
            new_module = sys.modules[module.__name__] = import_module(successor)
            for old, new in self._renamed.get(module.__name__, {}).items():
                class_name, _, name = old.rpartition(".")
                owner = getattr(new_module, class_name) if class_name else new_module
                setattr(owner, name, getattr(owner, new))


def _user_has_module(name: str, package_path: Sequence[str]) -> bool:
    """Return whether a user's own folder has a module of this name, such as `worker.tasks`. It beats the alias."""
    installed = Path(__file__).parents[2]
    ours = (installed / "heimdall", installed / name.partition(".")[0])
    theirs = [folder for folder in package_path if not any(map(Path(folder).is_relative_to, ours))]
    candidates = [Path(folder, name.rpartition(".")[2]) for folder in theirs]
    return any(path.with_suffix(".py").is_file() or any(path.glob("**/*.py")) for path in candidates)


def alias_modules(moved: Mapping[str, str | None], renamed: Mapping[str, Mapping[str, str]] | None = None) -> None:
    """Install an import hook so that importing a module by its old name returns the moved module itself.

    Args:
        moved: maps old module names to new ones. A value of None marks a package that contains only aliases.
        renamed: maps an old module name to the renamed members of that module, as `{"old": "new"}`. Write a renamed
            method as `{"Class.old": "new"}`.
    """
    sys.meta_path.insert(0, _Aliases(moved, renamed or {}))
