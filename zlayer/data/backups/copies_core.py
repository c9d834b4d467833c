"""The deployments into which dumps are loaded: beside the original, in its place, or as a test. Pure."""

import re
from collections.abc import Collection

import msgspec

from zlayer.model.deployment import (
    BackupPolicy,
    Command,
    Deployment,
    ErrorPolicy,
    ExtraHost,
    FixedScale,
    Health,
    Init,
    Network,
    Overlay,
    Overlays,
    Placement,
    Reserve,
    Resources,
    RunCommand,
    Service,
    TcpCheck,
    Update,
    Volume,
    env_source,
)
from zlayer.model.storage.data import PROOF_LABEL, TEMPORARY_LABEL
from zlayer.model.storage.host_folders import is_system_folder, with_named_folders
from zlayer.model.text_references import fill_in

PROOF_RESOURCES = Resources(cpu_millicores=1000, memory_bytes=1 << 30)
NO_NETWORKS = Network(overlays=Overlays(service=Overlay(enabled=False), global_=Overlay(enabled=False)))
_DATABASE_VARIABLE = re.compile(r"env\.(POSTGRES|PG|MYSQL|MARIADB|MONGO)\w+")
_NAME_VARIABLE = re.compile(r"env\.(POSTGRES|PG|MYSQL|MARIADB|MONGO)\w*(USER|USERNAME|DB|DATABASE)")
_REPLICA_SET = re.compile(r"""--replSet(=|\s+)[\w$'"{}.-]+""")


def restored_deployment(
    name: str,
    spec: Service,
    password: str,
    *,
    proven_by: str = "",
    source: str = "",
    usable: Collection[str] = (),
    is_temporary: bool = False,
) -> Deployment:
    """Return the deployment `name`, into which a backup of the deployment `source` is restored.

    It has its own volumes and no endpoints. Of the `usable` secrets, it gets the names of users and databases; a
    temporary copy also gets the database's passwords, and files. `password` replaces all others, so that an application
    in the same image cannot act as the original. A temporary copy reaches nothing. A proof is temporary, has limited
    resources, and has a label with the value `proven_by`.
    """
    is_temporary, spec = is_temporary or bool(proven_by), with_named_folders(spec)

    def is_kept(place: str, secret: str) -> bool:
        is_needed = place.startswith("files ") or _DATABASE_VARIABLE.fullmatch(place)
        return secret in usable and bool(is_needed if is_temporary else _NAME_VARIABLE.fullmatch(place))

    def replace_secrets(place: str, text: str) -> str:
        if place not in spec.filled:
            kind, secret = env_source(text) if place.startswith("env.") else ("", "")
            return password if kind == "secret" and not is_kept(place, secret) else text
        return fill_in(text, lambda kind, name: replace_reference(place, kind, name), is_value=False)

    def replace_reference(place: str, kind: str, name: str) -> str:
        if kind != "secret":
            return f"${{E:{name}}}"
        return f"${{S:{name}}}" if is_kept(place, name) else password

    files = []
    for file in spec.files:
        place = f"files {file.target}"
        if file.secret is None:
            files.append(msgspec.structs.replace(file, content=replace_secrets(place, file.content or "")))
        elif is_kept(place, file.secret) or is_kept(_variable_of(spec, file.target), file.secret):
            files.append(file)
        else:
            files.append(msgspec.structs.replace(file, secret=None, content=password))
    network = spec.network
    service = msgspec.structs.replace(
        spec,
        command=_without_replica_set(spec.command),
        env={name: replace_secrets(f"env.{name}", value) for name, value in spec.env.items()},
        files=tuple(files),
        volumes=tuple(volume for volume in spec.volumes if _is_harmless(volume)),
        # What the original reserves or demands of its node would keep the copy from running beside it
        resources=msgspec.structs.replace(spec.resources, reserve=Reserve(cpu_millicores=0, memory_bytes=0), gpus=0),
        placement=Placement(node_selector=spec.placement.node_selector, nodes=spec.placement.nodes),
        network=NO_NETWORKS if is_temporary else Network(overlays=network.overlays, internet=network.internet),
        secrets={},
        variables={},
        replaced={},
        restarts=0,
        endpoints=(),
        depends=(),
        init=Init(),
        errors=ErrorPolicy(),
        health=Health(image_check=not spec.like_docker),
        scale=FixedScale(replicas=1),
        update=Update(),
        labels={TEMPORARY_LABEL: "true"} if is_temporary else {},
        backup=BackupPolicy(schedule="never"),
        standby=None,
        copy_of=source,
    )
    if proven_by:
        memory_bytes = max(PROOF_RESOURCES.memory_bytes or 0, spec.resources.memory_bytes or 0)
        resources = msgspec.structs.replace(
            PROOF_RESOURCES, memory_bytes=memory_bytes, reserve=service.resources.reserve
        )
        service = msgspec.structs.replace(service, resources=resources, labels={PROOF_LABEL: proven_by})
    return Deployment(name=name, services={spec.name: service})


def started_deployment(name: str, spec: Service, *, proven_by: str, source: str) -> Deployment:
    """Return the deployment `name`, which runs the service on restored data as a test: with its own command, secrets
    and health check, and without network. The service's name leads to the container itself."""
    copy = restored_deployment(name, spec, "", proven_by=proven_by, source=source).services[spec.name]
    own = () if spec.hostname == spec.name else (ExtraHost(name=spec.name, ip="127.0.0.1"),)
    check = spec.health.check
    if spec.like_docker:  # the copy has no endpoint from which its node could take the port
        check = check or next((TcpCheck(port=one.port) for one in spec.endpoints if one.has_http_rules), None)
    service = msgspec.structs.replace(
        copy,
        command=spec.command,
        env=spec.env,
        variables=spec.variables,
        replaced=spec.replaced,
        files=spec.files,
        init=Init(steps=tuple(step for step in spec.init.steps if isinstance(step.action, RunCommand))),
        health=msgspec.structs.replace(spec.health, check=check, on_unhealthy="eject", restarts_late=False),
        update=Update(healthy_deadline_s=2 * spec.update.healthy_deadline_s),  # the proof decides, not the rollout
        stop=msgspec.structs.replace(spec.stop, grace_s=0.0, drain_s=0.0),
        extra_hosts=own,
    )
    return Deployment(name=name, services={spec.name: service})


def _is_harmless(volume: Volume) -> bool:
    """Return whether a copy may have the mount. A socket can be used in a read-only folder, too."""
    return volume.host is None or (volume.read_only and not is_system_folder(volume))


def _variable_of(spec: Service, path: str) -> str:
    """Return `env.NAME` if the variable NAME_FILE names this file; empty: none does."""
    return next((f"env.{name.removesuffix('_FILE')}" for name, value in spec.env.items() if value == path), "")


def _without_replica_set(command: Command) -> Command:
    """Return the command of a single MongoDB server: a member of a replica set refuses writes until the set is
    initiated."""

    def without(words: tuple[str, ...] | None) -> tuple[str, ...] | None:
        if words is None:
            return None
        if "--replSet" in words:
            at = words.index("--replSet")
            return (*words[:at], *words[at + 2 :])
        return tuple(_REPLICA_SET.sub("", word) for word in words if not _REPLICA_SET.fullmatch(word))

    return msgspec.structs.replace(command, entrypoint=without(command.entrypoint), args=without(command.args))
