"""How an attempt of an allocation ended.

Separate from `Allocation`, which imports all records of deployment files: that takes time, and the command line needs
only this record at each start.
"""

from typing import Literal

import msgspec

from zlayer.model.diagnosis.conditions import Reason

INIT_STEP = "init step"  # starts the reason of an exit with the cause `init`

EndCause = Literal["", "ended", "stopped", "never-started", "init", "gone", "cut-off", "shut-down"]
"""Why an attempt ended. ended: its process exited on its own, or was killed for lack of memory. stopped: it was told to
stop. never-started: image, container or network were not available. init: an init step failed. gone: the machine was
restarted, or another program removed the container. cut-off: another program removed its network. shut-down: the
machine shut down. Empty: written by a version without this field."""


class ExitRecord(msgspec.Struct, frozen=True, kw_only=True):
    """How an attempt ended. `code` is None when it never started, or when its exit was not observed. `signal` is a
    number or None."""

    code: int | None = None
    signal: int | None = None
    oom_killed: bool = False
    reason: str = ""
    at: float = 0.0
    cause: EndCause = ""
    temporary: bool = True  # False: further attempts will fail the same way until a user changes something
    meaning: Reason | None = None  # of `reason`, if the attempt never started; None also from releases up to 0.5.0
