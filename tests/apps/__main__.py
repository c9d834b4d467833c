"""Builds the images, runs the suite, and prints its results as a table. Arguments: apps, then options of pytest."""

import itertools
import sys
from pathlib import Path

import pytest

pytest.register_assert_rewrite("apps.app", "apps.clients")  # before their import

from apps.clients import APPS  # noqa: E402
from apps.images.layers import BuildError, build  # noqa: E402
from apps.images.programs import RESTIC  # noqa: E402
from apps.images.publish import build_image  # noqa: E402


def main(words: list[str]) -> int:
    """Return the exit code of pytest."""
    names = list(dict.fromkeys(itertools.takewhile(lambda word: not word.startswith("-"), words)))
    options = list(itertools.dropwhile(lambda word: not word.startswith("-"), words))
    if unknown := [name for name in names if name not in APPS]:
        sys.exit(f"There is no app {', '.join(unknown)}. Choose from: {' '.join(sorted(APPS))}")
    names = names or list(APPS)
    try:
        for image in sorted({image for name in names for image in APPS[name].images()}):
            build_image(image)
        for layer in RESTIC.values():
            build(layer)
    except BuildError as error:
        sys.exit(str(error))
    parallel = ["-n", str(len(names))]
    report = ["-v", "-rfE", "--durations=1", "--tb=short", "-p", "apps.plugin"]
    return pytest.main(
        [*parallel, *report, f"--apps={' '.join(names)}", *options, str(Path(__file__).parent / "suite.py")]
    )


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
