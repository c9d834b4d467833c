"""The steps that fail because of known faults of zlayer. Remove a row together with its fault.

Such a step must fail, and its error must match the row's pattern; anything else fails the run.
"""

from collections.abc import Callable
from typing import NamedTuple

from apps.app import App


class Fault(NamedTuple):
    """Why a step fails."""

    reason: str
    pattern: str  # a regular expression, searched in the error's class and text
    way_around: Callable[[App], None] | None = None  # what an operator does next, so that the later steps can run
    is_slow: bool = False  # zlayer waits for minutes: a deploy is given up early, and other apps work meanwhile


KNOWN_FAULTS: dict[tuple[str, str], Fault] = {}
