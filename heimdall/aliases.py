"""Keep moved modules importable under their old names, such as those in `client`, `schemas` and `worker`."""

import sys
from collections.abc import Mapping
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType


class _Aliases(MetaPathFinder, Loader):
    def __init__(self, moved: Mapping[str, str | None], renamed: Mapping[str, Mapping[str, str]]) -> None:
        self._moved = moved
        self._renamed = renamed

    def find_spec(self, fullname: str, *_: object) -> ModuleSpec | None:
        if fullname not in self._moved:
            return None
        return ModuleSpec(fullname, self, is_package=self._moved[fullname] is None)

    def exec_module(self, module: ModuleType) -> None:
        if successor := self._moved[module.__name__]:
            new_module = sys.modules[module.__name__] = import_module(successor)
            for old, new in self._renamed.get(module.__name__, {}).items():
                class_name, _, name = old.rpartition(".")
                owner = getattr(new_module, class_name) if class_name else new_module
                setattr(owner, name, getattr(owner, new))


def alias_modules(moved: Mapping[str, str | None], renamed: Mapping[str, Mapping[str, str]] | None = None) -> None:
    """Install an import hook so that importing a module by its old name returns the moved module itself.

    Args:
        moved: maps old module names to new ones. A value of None marks a package that contains only aliases.
        renamed: maps an old module name to the renamed members of that module, as `{"old": "new"}`. Write a renamed
            method as `{"Class.old": "new"}`.
    """
    sys.meta_path.insert(0, _Aliases(moved, renamed or {}))
