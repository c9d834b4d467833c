"""Determines the program of a container: the image's ENTRYPOINT, CMD, ENV, USER and WORKDIR, overridden by the
deployment.

Pure. With only `args`, the image's ENTRYPOINT stays; with only `entrypoint`, its CMD stays. (`docker run --entrypoint`
drops the CMD: write `args: []` for that.) Source: OCI image-spec config.md ("Entrypoint", "Cmd", "Env", "User",
"WorkingDir", "StopSignal").
"""

import posixpath
from collections.abc import Collection, Mapping
from functools import partial
from types import MappingProxyType

import msgspec

from zlayer.errors import ContainerStartError, EnvMissingError
from zlayer.model.security.insertions import Replacement
from zlayer.model.text_references import fill_in
from zlayer.node.runtime.workload.workload_env import WorkloadEnv

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
DEFAULT_STOP_SIGNAL = "SIGTERM"
ENV_PREFIX = "$E:"
SECRET_PREFIX = "$S:"  # noqa: S105  # marks a reference to a secret, and is none itself


class ImageProcess(msgspec.Struct, frozen=True):
    """The fields of an image's config that determine what runs."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    env: tuple[str, ...] = ()  # NAME=value
    user: str = ""
    workdir: str = ""
    stop_signal: str = ""


class ProcessOverrides(msgspec.Struct, frozen=True):
    """What the deployment declares instead. None: not declared; an empty list is declared and means none."""

    entrypoint: tuple[str, ...] | None = None
    args: tuple[str, ...] | None = None
    workdir: str | None = None
    user: str | None = None
    stop_signal: str | None = None


class ProcessSpec(msgspec.Struct, frozen=True):
    """The program in the form that ContainerSpec needs."""

    argv: tuple[str, ...]
    env: tuple[tuple[str, str], ...]
    cwd: str
    user: str | None
    stop_signal: str


def build_process_spec(
    image: ImageProcess, overrides: ProcessOverrides, env: Mapping[str, str], *, where: str
) -> ProcessSpec:
    """Combine image and deployment. `env` has no references left and overrides the image's variables; `where` names the
    service in errors.

    Raises ContainerStartError when neither names a program.
    """
    entrypoint = image.entrypoint if overrides.entrypoint is None else overrides.entrypoint
    if entrypoint == ("",):  # Docker writes an empty ENTRYPOINT like this
        entrypoint = ()
    args = image.cmd if overrides.args is None else overrides.args
    argv = (*entrypoint, *args)
    if not argv or not argv[0]:
        raise ContainerStartError(
            "there is no program to run",
            where=where,
            why="the image has neither ENTRYPOINT nor CMD, and the deployment has no command",
            fix="write command.entrypoint or command.args for the service",
        )
    merged = {"PATH": DEFAULT_PATH}
    for entry in image.env:
        name, _, value = entry.partition("=")
        if name:
            merged[name] = value
    merged.update(env)
    return ProcessSpec(
        argv=argv,
        env=tuple(merged.items()),
        cwd=_absolute(overrides.workdir or image.workdir),
        user=overrides.user or image.user or None,
        stop_signal=overrides.stop_signal or image.stop_signal or DEFAULT_STOP_SIGNAL,
    )


def resolve_env(
    env: Mapping[str, str],
    workload_env: Mapping[str, str],
    secrets: Mapping[str, bytes] = MappingProxyType({}),
    *,
    where: str = "",
    filled: Collection[str] = (),
    replaced: Mapping[str, Replacement] = MappingProxyType({}),
) -> dict[str, str]:
    """Replace each value `$E:NAME` by the variable of the node's workload environment, and `$S:name` by the secret.
    `$$E:` and `$$S:` are escapes for a literal `$E:` and `$S:`.

    `filled`: `env.NAME` of variables with references inside their texts. `replaced`: see `Service`. Raises
    EnvMissingError, which names the variable and its reference.
    """
    sources = ReferenceValues(workload_env, secrets, where)
    resolved = {}
    for name, value in env.items():
        place = f"env {name}"
        if f"env.{name}" in filled:
            resolved[name] = sources.fill_in(value, place)
        elif value.startswith(ENV_PREFIX):
            resolved[name] = sources.node_variable(value.removeprefix(ENV_PREFIX), place)
        elif value.startswith(SECRET_PREFIX):
            resolved[name] = sources.secret(value.removeprefix(SECRET_PREFIX), place)
        elif value.startswith(("$" + ENV_PREFIX, "$" + SECRET_PREFIX)):
            resolved[name] = value[1:]
        else:
            resolved[name] = value
    for name, replacement in replaced.items():
        resolved[name] = replacement.build(partial(sources.secret, place=f"env {name}"))
    return resolved


class ReferenceValues:
    """The values of references to secrets and to variables of the node. All methods raise EnvMissingError."""

    def __init__(self, workload_env: Mapping[str, str], secrets: Mapping[str, bytes], where: str) -> None:
        self._workload_env = workload_env
        self._secrets = secrets
        self._where = where

    def fill_in(self, text: str, place: str) -> str:
        """Return the text with values in place of the references inside. `place` is named in errors."""
        sources = {"node": self.node_variable, "secret": self.secret}
        return fill_in(text, lambda source, name: sources[source](name, place))

    def node_variable(self, name: str, place: str) -> str:
        """Return a variable of the node's workload environment."""
        known = self._workload_env
        if name in known:
            return known[name]
        fault = known.fault_of(name) if isinstance(known, WorkloadEnv) else None
        raise EnvMissingError(
            f"{place} refers to {ENV_PREFIX}{name}, and the node's workload environment has no {name}",
            where=self._where,
            why=f"{fault.where} {fault.why}"
            if fault
            else "it is neither in workload.env nor passed to the daemon by --pass-env",
            fix=f"write it there as {name}=VALUE"
            if fault
            else f"add a line {name}=VALUE to workload.env beside the node's config",
        )

    def secret(self, name: str, place: str) -> str:
        """Return the text of a secret."""
        value = self._secrets.get(name)
        if value is None:
            raise EnvMissingError(
                f"{place} refers to {SECRET_PREFIX}{name}, and that secret does not exist",
                where=self._where,
                fix=f"zlayer secret set {name}",
            )
        return value.decode()


def _absolute(workdir: str) -> str:
    """Return an absolute path: the image-spec allows a relative WorkingDir, which is relative to the root."""
    return posixpath.normpath(posixpath.join("/", workdir)).replace("//", "/")
