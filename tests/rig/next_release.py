"""This build as a fake next release: a higher version that knows one more edition."""

import shutil
from pathlib import Path

from zlayer import __version__
from zlayer.model.editions import KNOWN

ROOT = Path(__file__).parents[2]
_MAJOR, _MINOR, *_ = __version__.split(".")
NEXT = f"{_MAJOR}.{int(_MINOR) + 1}.0"
NEW_FIELD = "Service.labels"  # a field that only the newest edition has


def next_release(folder: Path) -> Path:
    """Copy the package to `folder`, with a higher version and edition."""
    package = folder / "zlayer"
    shutil.copytree(ROOT / "zlayer", package)
    own = f"KNOWN = Editions(oldest={KNOWN.oldest}, newest={KNOWN.newest})"
    newer = f"KNOWN = Editions(oldest={KNOWN.newest}, newest={KNOWN.newest + 1})"
    _rewrite(package / "model" / "editions.py", own, newer)
    entry = '"PerNodeScale": '
    _rewrite(package / "model" / "editions.py", entry, f"{NEW_FIELD!r}: {KNOWN.newest + 1}, {entry}")
    _rewrite(package / "__init__.py", f'__version__ = "{__version__}"', f'__version__ = "{NEXT}"')
    return folder


def _rewrite(path: Path, old: str, new: str) -> None:
    text = path.read_text()
    assert text.count(old) == 1, old
    path.write_text(text.replace(old, new))
