"""The public client: operations on deployments, and the list of problems. `api_client` has the requests."""

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import TYPE_CHECKING, NamedTuple, Self

from zlayer import DEFAULT_SOCKET
from zlayer.client.address import transport_for_ci, transport_to_context, transport_to_url
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.client.contexts import read_contexts
from zlayer.client.target import parse_target
from zlayer.client.transport import Transport, UnixTransport
from zlayer.errors import ConfigError, InvalidError

if TYPE_CHECKING:  # the command line imports this package at each start, and most commands need no records
    from zlayer.model.api import DeploymentProgress
    from zlayer.model.problems import ProblemList


class ExecResult(NamedTuple):
    """The end of a command: its exit code (128 + n after signal n) and its whole output."""

    exit_code: int
    stdout: bytes
    stderr: bytes


def connect(*, context: str = "", host: str = "", socket: str = "") -> "Client":
    """Return a client of one node, or of the cluster that it belongs to.

    Give at most one argument; they are the command line's options of the same names. `context`: one of `zlayer ctx ls`.
    `host`: `ssh://[USER@]HOST`, or `https://ADDRESS[:PORT]` with ZLAYER_CA and ZLAYER_TOKEN. `socket`: the path of a
    node's unix socket. Without an argument the variables ZLAYER_CONTEXT, ZLAYER_HOST and ZLAYER_SOCKET count, then
    ZLAYER_SERVER of a CI job, then the context in use, then this machine's node.

    Opens no connection yet, except to fetch the CA of ZLAYER_SERVER. Raises ConfigError, NotFoundError; with
    ZLAYER_SERVER also UnreachableError, UntrustedError.
    """
    from zlayer.base.decoding import prepare_decoders
    from zlayer.model import api  # noqa: F401  # so that the next line knows its records

    prepare_decoders()  # the caller may use several threads
    options = {"context": context, "host": host, "socket": socket}
    if not any(options.values()):
        options = {name: os.environ.get(f"ZLAYER_{name.upper()}", "") for name in options}
    if sum(map(bool, options.values())) > 1:
        names = " and ".join(name for name, value in options.items() if value)
        raise ConfigError(f"{names} may name different nodes", fix="give one of them")
    return Client(_transport(**options))


class Client:
    """Deployments of one node or cluster. Close it, or use it in a `with` statement.

    Every method raises a subclass of `zlayer.errors.ZlayerError`: UnreachableError when the node does not answer,
    ApiError when it refuses the request.
    """

    def __init__(self, transport: Transport) -> None:
        """Use `connect` instead."""
        self._api = ApiClient(transport)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections."""
        self._api.close()

    def deploy(
        self,
        file: Path | str | bytes,
        *,
        timeout_s: float | None = None,
        upgrades_data: bool = False,
        accepts_losses: bool = False,
        environment: str = "",
    ) -> "DeploymentProgress":
        """Deploy a file, given by its path or as its content in bytes, and wait until the revision works.

        Like `zlayer deploy`, it takes compose projects, and sends mounted paths and static sites.
        It fails whenever `zlayer deploy` does, also if the replicas run, but answer with an error.
        Without `timeout_s`, waits until the node has decided that the deployment failed. Raises DeployFailedError,
        TimedOutError; ApiError with one line per mistake of the file in `details`; OSError.

        `upgrades_data` confirms that PostgreSQL is stopped for a dump if its image has a new major version; `timeout_s`
        counts from the end of that. `accepts_losses` confirms that, too, and all that destroys data or starts a
        service without its data; else ApiError names the loss, and nothing changes. `environment`: an entry of the
        file's `environments`.
        """
        from zlayer.cli.ship.delivery import deploy_quietly
        from zlayer.client.deploy import wait_until_ready

        path, content = (Path("spec.yaml"), file) if isinstance(file, bytes) else (Path(file), Path(file).read_bytes())
        accepted = deploy_quietly(
            self._api, path, content, environment, accepts_losses=accepts_losses, upgrades_data=upgrades_data
        )
        return wait_until_ready(self._api, accepted.name, accepted.revision, timeout_s=timeout_s)

    def status(self, deployment: str) -> "DeploymentProgress":
        """Return the state of a deployment, of its services, and of their replicas."""
        from zlayer.model.api import DeploymentProgress

        return self._api.get(deployment_path(deployment, "/status"), DeploymentProgress)

    def problems(self, *, since: float | None = None) -> "ProblemList":
        """Return what `zlayer status` lists. `since`, in Unix seconds: also the problems that were solved after that
        time. Raises ApiError with a server before 0.3.0."""
        from zlayer.model.problems import ProblemList

        return self._api.get("/api/v1/problems", ProblemList, **({} if since is None else {"since": since}))

    def logs(self, target: str, *, lines: int = 100, follow: bool = False) -> Iterator[str]:
        """Yield the last lines that `DEPLOYMENT[/SERVICE[/REPLICA]]` printed, without their ends.

        The lines of several replicas begin with `SERVICE.REPLICA | `. `follow`: continue with new lines until the
        service is removed.
        """
        from zlayer.client.logs import follow_logs, logs_path, without_timestamp

        parsed = parse_target(target)
        path, replica = logs_path(parsed), parsed.replica or None
        output: Iterable[bytes]
        if follow:
            output = map(without_timestamp, follow_logs(self._api, path, lines, None, replica=replica))
        else:
            output = self._api.lines(path, lines=lines, instance=replica)
        for line in output:
            yield line.decode(errors="replace").rstrip("\r\n")

    def exec(
        self,
        target: str,
        command: Sequence[str],
        *,
        timeout_s: float | None = None,
        env: Mapping[str, str] = MappingProxyType({}),
        user: str = "",
        workdir: str = "",
    ) -> ExecResult:
        """Run a command in a replica of `DEPLOYMENT/SERVICE[/REPLICA]`, and wait for its end.

        `user` and `workdir`: by default the service's own. Raises TimedOutError when the command was killed after
        `timeout_s`, RuntimeFailedError when it could not be started.
        """
        from zlayer.client.session import run_command
        from zlayer.model.api import SessionRequest

        parsed = parse_target(target)
        if not parsed.service:
            raise InvalidError(f"{target!r} names no service", fix=f"{target}/SERVICE")
        stdout, stderr = bytearray(), bytearray()

        def collect(stream: str, data: bytes) -> None:
            (stderr if stream == "stderr" else stdout).extend(data)

        request = SessionRequest(
            command=list(command), replica=parsed.replica, env=dict(env), user=user, workdir=workdir
        )
        exit_code = run_command(self._api, parsed, request, on_output=collect, timeout_s=timeout_s)
        return ExecResult(exit_code, bytes(stdout), bytes(stderr))


def _transport(context: str, host: str, socket: str) -> Transport:
    if socket:
        return UnixTransport(socket)
    if host:
        return transport_to_url(host)
    transport = None if context else transport_for_ci()
    return transport or transport_to_context(read_contexts(), context) or UnixTransport(DEFAULT_SOCKET)
