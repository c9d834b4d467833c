"""What the job of a run and the leader send each other. Both are of the same release, and on the same machine."""

from typing import TypeAlias

import msgspec

from zlayer.model.repos.git_core import GitAccess
from zlayer.model.repos.records import EndState, ShipOptions, Trouble

PATH = "/run"
SOCKET_VARIABLE = "ZLAYER_RUN_SOCKET"  # the name of an abstract unix socket
CODE_VARIABLE = "ZLAYER_RUN_CODE"  # is exchanged once for the order
MAX_CHECKOUT_BYTES = 2 << 30


class Order(msgspec.Struct, frozen=True, kw_only=True):
    """All that the job needs."""

    token: str  # valid only on the run's socket, which ends with the run
    name: str
    node: str  # on which the job runs
    is_push: bool
    is_admin: bool
    is_first: bool  # no run has succeeded yet
    checks_push: bool
    options: ShipOptions
    access: GitAccess | None  # None: a pasted compose file
    deploy_key: str
    branch: str
    folder: str
    environment: str
    file: str
    hosts: tuple[str, ...]
    port: int
    server_host: str
    files: dict[str, str]
    hidden_env: str | None
    env_file: str | None


class _Message(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    pass


class Output(_Message, frozen=True, kw_only=True):
    """Further text for the log."""

    text: str


class Ask(_Message, frozen=True, kw_only=True):
    """A question for the caller. The reply is the answer."""

    text: str
    is_yes_no: bool


class TrustHost(_Message, frozen=True, kw_only=True):
    """The caller trusts these keys of the host."""

    known_hosts: str


class ShowKey(_Message, frozen=True, kw_only=True):
    """The caller has got the deploy key, and may add it to the repository."""


class Fetched(_Message, frozen=True, kw_only=True):
    """The commit that the run deploys."""

    branch: str
    commit: str
    subject: str


class Planned(_Message, frozen=True, kw_only=True):
    """The plan names this deployment. The leader refuses another one than before."""

    deployment: str
    has_own_file: bool  # the commit has the deployment file, so nothing was guessed


class Keep(_Message, frozen=True, kw_only=True):
    """What later runs need of this one."""

    files: dict[str, str]
    hidden_env: str | None


class BecomePush(_Message, frozen=True, kw_only=True):
    """From now on, the job only has the rights of a push."""


class End(_Message, frozen=True, kw_only=True):
    """The result."""

    state: EndState
    exit_code: int = 0
    trouble: Trouble | None = None
    warnings: tuple[str, ...] = ()


Message: TypeAlias = Output | Ask | TrustHost | ShowKey | Fetched | Planned | Keep | BecomePush | End
