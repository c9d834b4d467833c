"""Postpones imports that a library makes for functions which zlayer does not use."""

import contextlib
import importlib
import sys
from collections.abc import Iterator
from types import ModuleType
from typing import Any


@contextlib.contextmanager
def deferring(*names: str) -> Iterator[None]:
    """Within the block, let `import NAME` return a placeholder, which imports the module at its first use."""
    placeholders = [_Placeholder(name) for name in names if name not in sys.modules]
    sys.modules.update({placeholder.__name__: placeholder for placeholder in placeholders})
    try:
        yield
    finally:
        for placeholder in placeholders:
            placeholder.leave_modules()


class _Placeholder(ModuleType):
    """Forwards to a module. importlib's LazyLoader does not help: in Python 3.11, `import` counts as a use."""

    def __getattr__(self, name: str) -> Any:
        self.leave_modules()
        return getattr(importlib.import_module(self.__name__), name)

    def leave_modules(self) -> None:
        if sys.modules.get(self.__name__) is self:
            del sys.modules[self.__name__]
