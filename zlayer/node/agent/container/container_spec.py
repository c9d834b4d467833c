"""Builds a container's specification from an assignment: joins service, image, address and log file. Also writes the
container's hosts, resolv.conf and hostname files."""

from collections.abc import Mapping
from pathlib import Path

import msgspec

from zlayer.base import oom_scores
from zlayer.base.files import make_folder, read_small_file, write_small_file
from zlayer.base.mounts import check_file_server, read_mounts
from zlayer.model.allocation import Assignment
from zlayer.model.deployment import Service
from zlayer.model.ids import ContainerId, replica_name
from zlayer.model.network import Attachment
from zlayer.model.previews import PREVIEW
from zlayer.model.storage.host_folders import data_volume_names
from zlayer.node.agent.container.file_server import as_file_server, serves_files, without_program
from zlayer.node.agent.container.host_access import (
    build_devices,
    build_mounts,
    check_policy,
    check_rehearsal,
    first_user_id,
)
from zlayer.node.agent.container.postgres_share import list_share_files
from zlayer.node.agent.container.zone_file import list_zone_files
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.image_volumes import image_volume_mounts
from zlayer.node.images import StoredImage, look_up
from zlayer.node.network import (
    hosts_file,
    is_generated_resolv_conf,
    machine_search_domains,
    resolv_conf,
    resolve_extra_hosts,
    update_hosts,
)
from zlayer.node.runtime import (
    BindFile,
    ContainerSpec,
    ImageProcess,
    InlineFile,
    Mount,
    ProcessOverrides,
    ReferenceValues,
    ResourceLimits,
    build_process_spec,
    hold,
    is_cdi_name,
    relay,
    resolve_env,
    supervise,
)

MAX_NAME_FILE_BYTES = 1 << 20


def build_container_spec(
    name: ContainerId,
    assignment: Assignment,
    image: StoredImage,
    attachment: Attachment,
    files: tuple[BindFile, ...],
    log_path: Path,
    services: NodeServices,
    secrets: Mapping[str, bytes],
) -> ContainerSpec:
    """Return all that the runtime needs. `secrets`: the opened values, by name.

    Raises EnvMissingError, ForbiddenError, ContainerStartError (no program to run).
    """
    allocation, service, where = assignment.allocation, assignment.service, describe_replica(assignment, services)
    config = (without_program(image) if serves_files(assignment) else image).config
    node_env = services.workload_env()
    env = resolve_env(
        service.container_env, node_env, secrets, where=where, filled=service.filled, replaced=service.replaced
    )
    process = build_process_spec(
        ImageProcess(
            entrypoint=config.entrypoint,
            cmd=config.cmd,
            env=tuple(f"{name}={value}" for name, value in config.env.items()),
            user=config.user,
            workdir=config.workdir,
            stop_signal=config.stop_signal,
        ),
        ProcessOverrides(
            entrypoint=service.command.entrypoint,
            args=service.command.args,
            workdir=service.command.workdir,
            user=service.user,
            stop_signal=service.stop.signal,
        ),
        env,
        where=where,
    )
    mounts = build_mounts(service, services.paths, allocation.deployment, allocation.replica)
    for volume in service.volumes:
        if volume.host is not None:  # first, because any other access to a dead file server would block forever
            check_file_server(Path(volume.host), read_mounts())
    check_policy(service, services.config.policy, services.paths, where=where, replica=allocation.replica)
    if services.config.is_rehearsal:
        check_rehearsal(service, where)
    file_targets = [*(file.target for file in files), *(file.target for file in service.files)]
    image_mounts = image_volume_mounts(
        config.volumes, mounts, file_targets, image.layers, services.states.volumes_of(allocation.id)
    )
    spec = ContainerSpec(
        id=name,
        layers=image.layers,
        argv=process.argv,
        env=process.env,
        cwd=process.cwd,
        user=process.user,
        hostname=container_hostname(assignment),
        netns=attachment.netns,
        host_network=service.network.host,
        files=files,
        **msgspec.structs.asdict(resource_limits(service)),
        inline_files=(
            *_inline_files(service, secrets, ReferenceValues(node_env, secrets, where)),
            *list_zone_files(service, env, image.layers),
            *list_share_files(service, dict(process.env), image.layers, services.edition()),
        ),
        mounts=(*image_mounts, *(_with_owner(mount, image) for mount in mounts)),
        shm_bytes=service.shm_size_bytes,
        rlimits={name: (limit.soft, limit.hard) for name, limit in service.ulimits.items()},
        sysctls=service.sysctls,
        read_only_root=service.read_only,
        add_capabilities=service.capabilities.add,
        drop_capabilities=service.capabilities.drop,
        devices=build_devices(service),
        cdi_devices=tuple(device.path for device in service.devices if is_cdi_name(device.path)),
        privileged=service.privileged,
        like_docker=service.like_docker,
        allows_setuid=service.like_docker and not service.no_new_privileges,
        groups=service.groups,
        stdin=service.stdin if services.config.runtime == "oci" and allocation.command is None else "closed",
        oom_score_adj=choose_oom_score(assignment, has_image_volumes=bool(image_mounts)),
        first_user_id=first_user_id(service, services.config),
        stop_signal=process.stop_signal,
        log_path=log_path,
        log_max_bytes=service.logs.max_size_bytes,
        log_max_files=service.logs.max_files,
        journal_name=_name_of_replica(assignment) if services.config.log_driver == "journald" else "",
        labels=container_labels(assignment, services.config.instance, services.node),
        # With a prefix: some annotations are commands to the OCI runtime.
        annotations={f"zlayer.label.{name}": value for name, value in service.labels.items()},
    )
    if serves_files(assignment):
        spec = as_file_server(spec, assignment, image, services.states.former_files_of(allocation.id))
    if allocation.command is not None and allocation.command.is_interactive:
        return hold(spec)
    if allocation.command is not None and allocation.command.is_streamed:
        return relay(spec)
    return supervise(spec) if service.init_process else spec


def choose_oom_score(assignment: Assignment, *, has_image_volumes: bool) -> int:
    """Return the container's `oom_score_adj`. It is no part of the workload, so a change restarts no replica."""
    if assignment.service.copy_of or assignment.environment == PREVIEW:
        return oom_scores.YIELDING
    has_data = has_image_volumes or data_volume_names(assignment.service)
    return oom_scores.DATA if has_data and not assignment.allocation.run else oom_scores.APP


def _inline_files(
    service: Service, secrets: Mapping[str, bytes], references: ReferenceValues
) -> tuple[InlineFile, ...]:
    files = []
    for file in service.files:
        place, text = f"files {file.target}", file.content or ""
        if file.secret:
            content = secrets[file.secret]
        else:
            content = (references.fill_in(text, place) if place in service.filled else text).encode()
        files.append(InlineFile(file.target, content, file.mode))
    return tuple(files)


def describe_replica(assignment: Assignment, services: NodeServices) -> str:
    """Return the replica and its node, for error messages."""
    return f"{_name_of_replica(assignment)} on {services.node_name}"


def _name_of_replica(assignment: Assignment) -> str:
    allocation = assignment.allocation
    return replica_name(allocation.deployment, allocation.service, allocation.replica)


def _with_owner(mount: Mount, image: StoredImage) -> Mount:
    """Keep the owner of a folder that the image has at the mount point. Otherwise the runtime gives an empty volume to
    the container's user."""
    if not mount.is_own or not mount.is_filled:
        return mount
    _, entry = look_up(image.layers, mount.target)
    has_owner = entry is not None and entry.is_folder and entry.place.lstat().st_uid != 0
    return msgspec.structs.replace(mount, is_own=not has_owner)


def resource_limits(service: Service) -> ResourceLimits:
    """Return the limits that can change while the container runs."""
    resources = service.resources
    return ResourceLimits(
        cpu_millicores=resources.cpu_millicores,
        cpu_weight=resources.cpu_weight,
        memory_bytes=resources.memory_bytes,
        reserved_bytes=resources.reserve.memory_bytes or 0,
        pids=resources.pids,
    )


def container_hostname(assignment: Assignment) -> str:
    """Return the declared hostname, else `<service>-<replica>`; at most 63 characters (hostname(7))."""
    allocation = assignment.allocation
    return assignment.service.hostname or f"{allocation.service[:56]}-{allocation.replica}"


def container_labels(assignment: Assignment, instance: str, node: str) -> dict[str, str]:
    """Return the labels that identify the container's owner, even if the state files are lost."""
    allocation = assignment.allocation
    return {
        "zlayer.instance": instance,
        "zlayer.node": node,
        "zlayer.deployment": allocation.deployment,
        "zlayer.service": allocation.service,
        "zlayer.replica": str(allocation.replica),
        "zlayer.revision": str(allocation.revision),
        "zlayer.allocation": allocation.id,
        "zlayer.attempt": str(allocation.attempt),
        "zlayer.epoch": str(allocation.epoch),
    }


def write_name_files(
    folder: Path, assignment: Assignment, attachment: Attachment, nameservers: tuple[str, ...]
) -> tuple[BindFile, ...]:
    """Write the container's hosts, resolv.conf and hostname into `folder`; return where to mount them. As with Docker,
    the container may write to them. Raises OSError."""
    make_folder(folder, mode=0o755)
    texts = {
        "hosts": _hosts_text(assignment, attachment),
        "resolv.conf": resolv_conf(assignment.allocation.deployment, nameservers, machine_search_domains()),
        "hostname": f"{container_hostname(assignment)}\n",
    }
    for name, text in texts.items():
        path = folder / name
        write_small_file(path, text.encode())
        path.chmod(0o644)
        if name != "hostname":  # only `refresh_name_files` reads the copies, and the hostname never changes
            write_small_file(_path_of_copy(path), text.encode())
    is_read_only = assignment.service.read_only
    return tuple(BindFile(source=folder / name, target=f"/etc/{name}", read_only=is_read_only) for name in texts)


def refresh_name_files(
    folder: Path, assignment: Assignment, attachment: Attachment, nameservers: tuple[str, ...]
) -> None:
    """Update a running container's hosts and resolv.conf. Raises OSError.

    A resolv.conf that the container has changed itself (as VPN clients do) stays as it is, and so do lines that it
    added to hosts.
    """
    hosts, text = folder / "hosts", _hosts_text(assignment, attachment)
    current, written = _read(hosts), _read_written(hosts)
    renewed = update_hosts(current, current if written is None else written, text)
    _refresh(hosts, renewed)
    if text in renewed and text != written:
        _path_of_copy(hosts).write_text(text)
    path, deployment = folder / "resolv.conf", assignment.allocation.deployment
    text = resolv_conf(deployment, nameservers, machine_search_domains())
    current, written = _read(path), _read_written(path)
    if nameservers and (
        current in (written, text) if written is not None else is_generated_resolv_conf(current, deployment)
    ):
        _refresh(path, text)
        if text != written:
            _path_of_copy(path).write_text(text)


def _read_written(path: Path) -> str | None:
    """Return what zlayer last wrote into this file; None: an older release wrote it, when containers could not write
    there."""
    copy = _path_of_copy(path)
    return _read(copy) if copy.exists() else None


def _path_of_copy(path: Path) -> Path:
    return path.with_name(f"{path.name}.own")


def _read(path: Path) -> str:
    """Return the file's text; empty if it is too long, since the container may have written anything."""
    data = read_small_file(path, MAX_NAME_FILE_BYTES + 1)
    return data.decode(errors="surrogateescape") if len(data) <= MAX_NAME_FILE_BYTES else ""


def _refresh(path: Path, text: str) -> None:
    if not text or _read(path) == text:
        return
    data = text.encode(errors="surrogateescape")
    with path.open("r+b") as file:  # in place: a bind mount shows the inode, not the name
        file.write(data)
        file.truncate()


def _hosts_text(assignment: Assignment, attachment: Attachment) -> str:
    """The declared host name and the service's short name lead a replica to itself, as with Docker: servers recognize
    themselves by that, and health checks use it. The short name has no IPv6 address, since many servers listen on IPv4
    only. For a run, the names of services take precedence: it is their client. `extra_hosts: ["web:web"]` gives the
    short name the service's address, too."""
    service, lines = assignment.service, assignment.hosts
    if not assignment.allocation.run and attachment.address4:
        name, declared = assignment.allocation.service, (service.hostname or "").lower()
        is_balanced = _needs_proxy(service) or any(entry.name == entry.target == name for entry in service.extra_hosts)
        own = [line for line in lines if line[0] == name] if is_balanced else [(name, attachment.address4)]
        own += [(alias, attachment.address4) for alias in service.network.aliases if _is_free(alias, lines)]
        lines = (*own, *(line for line in lines if line[0] not in (name, declared)))
    extra = resolve_extra_hosts(((entry.name, entry.target) for entry in service.extra_hosts), lines)
    return hosts_file(container_hostname(assignment), (attachment.address4, attachment.address6), lines, extra)


def _is_free(alias: str, lines: tuple[tuple[str, str], ...]) -> bool:
    return all(name != alias.lower() for name, _ in lines)


def _needs_proxy(service: Service) -> bool:
    """Whether containers speak another protocol to the service's name than its replicas do."""
    return any(
        (endpoint.ends_tls and not endpoint.is_public) or endpoint.proxy_protocol not in ("none", "in")
        for endpoint in service.endpoints
    )
