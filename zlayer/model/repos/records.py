"""The stored state of a repository, and of its last run. Times are Unix seconds."""

from typing import Literal

import msgspec

from zlayer.model.security.access import TokenBasis
from zlayer.model.security.sealed import Sealed

REPOS_EDITION = 7  # an older leader would neither follow a repository nor reseal its key

# Names of users' deployments and services have no underscore
JOB_PREFIX = "zlayer_repo-"
JOB_SERVICE = f"{JOB_PREFIX}ship"

NO_BUILDER = "the project has to be built, and no builder node answers"  # a `Trouble.what`

# waiting: a push needs a person's answer. declined: nothing was tried, for example because the person said no
EndState = Literal["succeeded", "failed", "waiting", "declined"]
RunState = Literal["queued", "running", "succeeded", "failed", "waiting", "declined"]


class Trouble(msgspec.Struct, frozen=True, kw_only=True):
    """Why a repository cannot be read or deployed."""

    what: str
    why: str = ""
    fix: str = ""  # empty: read the log, and deploy again
    is_temporary: bool = False  # a later attempt may work without a change
    code: str = ""  # of the error that has ended a run, as in docs/errors.md; empty: unknown

    @property
    def lacks_builder(self) -> bool:
        """Whether another attempt is useless until a builder reports."""
        return self.what == NO_BUILDER


class Caller(msgspec.Struct, frozen=True, kw_only=True):
    """The person who has started a run, with the rights that the run gets."""

    kind: Literal["socket", "token", "key"]
    name: str
    roles: tuple[str, ...]
    deployments: tuple[str, ...] = ()
    id: str = ""
    is_person: bool = False
    basis: TokenBasis = TokenBasis()


class ShipOptions(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The options of `zlayer ship` that hold for one run."""

    yes: bool = False
    allows_machine: bool = False
    leave_volumes: tuple[str, ...] = ()
    delete_files: tuple[str, ...] = ()
    no_backup: bool = False
    can_answer: bool = False  # the caller answers questions. False: the run behaves as `ship` in a script


class Question(msgspec.Struct, frozen=True, kw_only=True):
    """What a run asks its caller. The log has the lines before the question."""

    number: int
    text: str
    is_yes_no: bool = False  # answer with "y" or "n"


class Switch(msgspec.Struct, frozen=True):
    """Another address or branch for a repository that is deployed. It holds only once its run has deployed it."""

    url: str
    branch: str


class Run(msgspec.Struct, frozen=True, kw_only=True):
    """One execution of `zlayer ship` for a repository."""

    number: int
    state: RunState = "queued"
    at: float
    caller: Caller | None = None  # None: a push
    options: ShipOptions = ShipOptions()
    checks_push: bool = False  # afterwards, plan the commit as a push would
    switch: Switch | None = None
    commit: str = ""
    subject: str = ""  # the first line of the commit's message
    base_revision: int = 0  # of the deployment when the run began
    waits: str = ""  # why the job has not started
    question: Question | None = None
    answer: str | None = None
    is_cancelled: bool = False
    ended_at: float | None = None
    exit_code: int = 0
    trouble: Trouble | None = None

    @property
    def is_over(self) -> bool:
        """Whether the run has ended."""
        return self.ended_at is not None


class Attempt(msgspec.Struct, frozen=True, kw_only=True):
    """What came of the last commit that was tried."""

    commit: str
    state: Literal["succeeded", "failed", "waiting"]
    at: float
    trouble: Trouble | None = None
    warnings: tuple[str, ...] = ()  # those of a push, which no person has read
    repeats: int = 0  # earlier attempts of this commit that ended for a temporary reason
    retry_at: float | None = None  # None: only a person repeats it
    was_interrupted: bool = False  # an attempt of this commit has ended with its server


class RepoRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`repos/sources/ID`: a branch of a repository, or a pasted compose file, and the deployment made from it."""

    id: str
    name: str  # of the deployment; a guess until `is_bound`
    is_bound: bool = False  # a plan has shown the name, and no run may deploy another one
    added_at: float
    url: str = ""  # empty: a pasted compose file, which is in `files`
    branch: str = ""  # empty until the first run has read the remote's default
    folder: str  # the checkout's name, after which `ship` names a new deployment
    environment: str = ""
    file: str = ""
    hosts: tuple[str, ...] = ()
    port: int = 0
    server_host: str = ""  # where the person has reached the server, which may not know that address

    known_hosts: str = ""  # lines of ssh's file
    deploy_key: str = ""  # the public part of `key`
    is_key_shown: bool = False
    key: Sealed | None = None
    token: Sealed | None = None
    # These two exist only while a person's run has not ended
    new_token: Sealed | None = None  # replaces `token` if the host accepts it
    env_file: Sealed | None = None

    files: dict[str, str] = {}  # written by `ship`; each run adds those that its commit lacks
    # The hash of the committed .env, or of an empty one, over which given values have won. None: none were given
    hidden_env: str | None = None

    is_deployed: bool = False  # a person's run has succeeded
    # `created_at` of the deployment that pushes go to. None: a person has to run it first, as after a recovery
    follows: float | None = None
    is_disconnected: bool = False  # an admin has ended the deploys of pushes; `follows` is None then
    head: str = ""
    poll_trouble: Trouble | None = None
    poll_trouble_since: float = 0.0
    attempt: Attempt | None = None
    run: Run | None = None

    @property
    def is_running(self) -> bool:
        """Whether a run is queued or runs."""
        return self.run is not None and not self.run.is_over


class RunLog(msgspec.Struct, frozen=True, kw_only=True):
    """`repos/logs/ID`: the end of the output of a repository's last run."""

    run: int
    text: str = ""
    dropped: int = 0  # characters before `text`


def short_commit(commit: str) -> str:
    """Return a commit as git abbreviates it in a small repository."""
    return commit[:7]


def is_job_name(name: str) -> bool:
    """Return whether a deployment or service is that of a run's job."""
    return name.lower().startswith(JOB_PREFIX)
