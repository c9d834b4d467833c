"""Writes a container's config.json and the files that are mounted from its bundle."""

import os
import resource
from collections.abc import Collection

import msgspec

from zlayer.base.files import read_small_file, write_atomically
from zlayer.node.runtime.bundle.accounts import Account
from zlayer.node.runtime.bundle.bundle import Bundle
from zlayer.node.runtime.bundle.cdi import apply_cdi_devices, read_cdi_devices
from zlayer.node.runtime.bundle.host_support import check_rlimits, find_host_devices, has_recursive_ro, own_capabilities
from zlayer.node.runtime.bundle.oci_config import HostFacts, HostUsers, build_config, granted_capabilities
from zlayer.node.runtime.bundle.seccomp import BY_CAPABILITY, default_profile
from zlayer.node.runtime.bundle.seccomp_program import program_of
from zlayer.node.runtime.bundle.user_namespace import SIZE, UserNamespace
from zlayer.node.runtime.local.resources import LocalResources
from zlayer.node.runtime.protocol import ContainerSpec

_MOST_FILES = 1 << 20  # programs that close every possible descriptor hang with a limit of a billion


class ConfigWriter:
    """Blocks on the disk: call it in a thread."""

    def __init__(self, resources: LocalResources) -> None:
        self._resources = resources
        # Seccomp profile and its compiled program, by capabilities
        self._profiles: dict[frozenset[str], tuple[dict[str, object], str | None]] = {}

    def write(self, spec: ContainerSpec, bundle: Bundle, account: Account, users: UserNamespace | None = None) -> None:
        """`users`: the container's own user namespace. Raises ContainerStartError."""
        owner = (account.uid, account.gid)
        if users is not None:
            owner = (users.host_id(account.uid), users.host_id(account.gid))
        files = bundle.write_files(spec.inline_files, owner)
        for mount in spec.mounts:
            if mount.is_own and not mount.read_only and mount.source is not None and not any(mount.source.iterdir()):
                os.chown(mount.source, *owner)
        for file in spec.files:
            if users is not None and not file.read_only:
                # Otherwise the file would belong to `nobody` inside the container
                os.chown(file.source, users.first_id, users.first_id)
        facts = self._facts(spec)
        if users is not None:
            facts = msgspec.structs.replace(facts, users=HostUsers(str(bundle.mounts / "users"), users.first_id, SIZE))
        complete_spec = msgspec.structs.replace(spec, files=(*spec.files, *files))
        config = build_config(complete_spec, account, facts)
        if spec.cdi_devices:
            apply_cdi_devices(config, spec.cdi_devices, read_cdi_devices())
        document = msgspec.json.encode(config)
        # Readable by root only, since it contains the environment variables
        write_atomically(bundle.config, document, is_durable=False)

    def _facts(self, spec: ContainerSpec) -> HostFacts:
        """Return what config.json needs to know about the machine. Raises ContainerStartError for limits that it does
        not allow."""
        check_rlimits(spec)
        limits, cgroups, own = self._resources.limits, self._resources.cgroups, own_capabilities()
        profile, program = self._seccomp(() if spec.privileged else granted_capabilities(spec, own))
        most_files = min(resource.getrlimit(resource.RLIMIT_NOFILE)[1], _MOST_FILES)
        return HostFacts(
            cgroup_path=cgroups.path(spec.id),
            limits_swap=cgroups.limits_swap,
            is_v1=cgroups.is_v1,
            nofile=most_files if spec.like_docker else min(limits.nofile, most_files),
            oom_score_adj=max(spec.oom_score_adj, int(read_small_file("/proc/self/oom_score_adj"))),
            shm_bytes=limits.shm_bytes,
            seccomp=profile,
            seccomp_program=program,
            own_capabilities=own,
            devices=tuple(one for device in spec.devices for one in find_host_devices(device)),
            apparmor=self._resources.apparmor.profile(),
            has_recursive_ro=has_recursive_ro(),
        )

    def _seccomp(self, capabilities: Collection[str]) -> tuple[dict[str, object], str | None]:
        """Return the seccomp profile and its compiled form for crun; runc accepts only the profile. Compiling is slow,
        so the result is cached per set of relevant capabilities."""
        key = frozenset(capabilities).intersection(BY_CAPABILITY)
        if key not in self._profiles:
            profile = default_profile(capabilities=key)
            self._profiles[key] = profile, program_of(profile) if self._resources.is_crun else None
        return self._profiles[key]
