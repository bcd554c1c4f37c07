"""Keep the released names of moved modules importable, for the packages `client` and `schemas`."""

import sys
from collections.abc import Mapping
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType


class _Aliases(MetaPathFinder, Loader):
    def __init__(self, moved: Mapping[str, str]) -> None:
        self._moved = moved

    def find_spec(self, fullname: str, *_: object) -> ModuleSpec | None:
        return ModuleSpec(fullname, self) if fullname in self._moved else None

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._moved[module.__name__])


def alias_modules(moved: Mapping[str, str]) -> None:
    """Let each old name import the module of its new name: the same object, with the same classes."""
    sys.meta_path.insert(0, _Aliases(moved))
