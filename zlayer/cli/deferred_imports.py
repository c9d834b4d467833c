"""Postpones imports for functions which a node rarely or never uses."""

import contextlib
import importlib
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any

RARELY_USED = ("bz2", "csv", "idna", "lzma", "pdb", "tomllib", "yaml")  # together they need 1.7 MB


@contextlib.contextmanager
def deferring(*names: str) -> Iterator[None]:
    """Within the block, let `import NAME` return a lazy module, which imports the real one at its first use."""
    modules = [_LazyModule(name) for name in names if name not in sys.modules]
    sys.modules.update({module.__name__: module for module in modules})
    try:
        yield
    finally:
        for module in modules:
            module.unregister()


class _LazyModule(ModuleType):
    """Forwards attributes to the real module. In Python 3.11, importlib's LazyLoader loads at `import` already."""

    def __getattr__(self, name: str) -> Any:
        self.unregister()
        return getattr(importlib.import_module(self.__name__), name)

    def unregister(self) -> None:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
