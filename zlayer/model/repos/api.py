"""Bodies of the API for repositories. Times are Unix seconds."""

from typing import Literal

import msgspec

from zlayer.model.repos.records import Question, RunState, ShipOptions, Trouble

PUSH_IS_ROOT = "Whoever can push to this branch runs commands as root on the builder."
MAX_FILE_BYTES = 256 << 10  # of a given .env, and of all kept files together

# new: no run has succeeded yet. held: a person has stopped or paused something. not-followed: as after a recovery
RepoState = Literal["new", "running", "up-to-date", "held", "waiting", "failed", "unreadable", "not-followed", "pasted"]


class RunRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Deploy the head of the branch with the caller's rights."""

    options: ShipOptions = ShipOptions()
    env_file: str | None = None  # the text of a .env; only this run reads it


class AddRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Deploy a branch, and then each push to it."""

    url: str
    branch: str = ""  # empty: the remote's default
    token: str = ""  # for an https address
    environment: str = ""
    file: str = ""  # as for `zlayer ship`, from the top of the repository
    name: str = ""  # of a new deployment whose files have none; empty: the repository's
    hosts: tuple[str, ...] = ()
    port: int = 0
    server_host: str = ""  # where visitors reach the server, for an app without a host; empty: the server's own guess
    options: ShipOptions = ShipOptions()
    env_file: str | None = None


class PasteRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Deploy a compose file that needs no other files. With the name of an earlier one, it replaces that file."""

    name: str
    compose: str
    hosts: tuple[str, ...] = ()
    server_host: str = ""
    options: ShipOptions = ShipOptions()
    env_file: str | None = None


class AnswerRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The answer to one question of one run."""

    question: int
    text: str


class RunView(msgspec.Struct, frozen=True, kw_only=True):
    """A run of `zlayer ship` on the server."""

    number: int
    state: RunState
    by: str = ""  # empty: a push
    commit: str = ""
    subject: str = ""
    started_at: float
    ended_at: float | None = None
    exit_code: int | None = None
    waits: str = ""  # why the run has not begun, such as a lack of memory
    question: Question | None = None  # only the run's own caller can answer it
    trouble: Trouble | None = None


class RunOutput(msgspec.Struct, frozen=True, kw_only=True):
    """A run, and its output from an offset on."""

    run: RunView
    text: str
    next_offset: int
    skipped: int = 0  # characters after the offset that are no longer stored


class RepoView(msgspec.Struct, frozen=True, kw_only=True):
    """A repository, or a pasted compose file. Routes take its `id` or its `name`."""

    id: str
    name: str  # of its deployment; the first run's plan may change it
    url: str = ""
    branch: str = ""
    environment: str = ""
    state: RepoState
    message: str = ""  # explains the state
    head: str = ""
    running: str = ""  # the commit of the deployment's revision
    deploy_key: str = ""  # public
    host_keys: tuple[str, ...] = ()  # fingerprints
    files: tuple[str, ...] = ()  # that only the server has
    run: RunView | None = None
    notice: str = ""  # to show before a repository is added
    warnings: tuple[str, ...] = ()  # of an addition: programs that nodes lack
    is_disconnected: bool = False  # pushes are deployed again after an admin's next run


class KeptFiles(msgspec.Struct, frozen=True, kw_only=True):
    """The files that `ship` has written on the server, by their paths from the top of the repository."""

    files: dict[str, str]
