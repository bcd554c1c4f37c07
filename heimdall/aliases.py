"""Keep the released names of moved modules importable, for the packages `client`, `schemas` and `worker`."""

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
            found = sys.modules[module.__name__] = import_module(successor)
            for old, new in self._renamed.get(module.__name__, {}).items():
                within, _, name = old.rpartition(".")
                owner = getattr(found, within) if within else found
                setattr(owner, name, getattr(owner, new))


def alias_modules(moved: Mapping[str, str | None], renamed: Mapping[str, Mapping[str, str]] | None = None) -> None:
    """Let each old name import the module of its new name: the same object, with the same classes.

    Args:
        moved: from old to new names of modules. None stands for a package that only holds such old names.
        renamed: for the old name of a module, the old and new names of its members; `Class.old` maps to `new`.
    """
    sys.meta_path.insert(0, _Aliases(moved, renamed or {}))
