"""Builds a container's config.json (OCI runtime specification 1.0.2). Pure: `HostFacts` describes the machine."""

import msgspec

from zlayer.model.deployment import DEFAULT_CAPABILITIES
from zlayer.node.runtime.bundle.accounts import Account
from zlayer.node.runtime.bundle.apparmor import NEEDS_MOUNTS
from zlayer.node.runtime.bundle.seccomp_program import ANNOTATION
from zlayer.node.runtime.cgroups.cgroup_limits import CPU_PERIOD_US, quota_us, shares_of
from zlayer.node.runtime.protocol import ContainerSpec

CAPABILITIES = DEFAULT_CAPABILITIES
MASKED_PATHS = (
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
)
READONLY_PATHS = ("/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger")
ALL_CAPABILITIES = (
    *CAPABILITIES,
    "CAP_AUDIT_CONTROL",
    "CAP_AUDIT_READ",
    "CAP_BLOCK_SUSPEND",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
    "CAP_DAC_READ_SEARCH",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_LEASE",
    "CAP_LINUX_IMMUTABLE",
    "CAP_MAC_ADMIN",
    "CAP_MAC_OVERRIDE",
    "CAP_NET_ADMIN",
    "CAP_NET_BROADCAST",
    "CAP_PERFMON",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_MODULE",
    "CAP_SYS_NICE",
    "CAP_SYS_PACCT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
)  # the capabilities of capabilities(7); those that this process lacks are left out later
NO_LIMIT = 2**64 - 1  # RLIM_INFINITY
# Allows port 80 without root, in the container's own network namespace only
CONTAINER_SYSCTLS = {
    "net.ipv4.ip_unprivileged_port_start": "0",
    # A database releases the locks of a client whose machine was lost after 40 s, instead of the kernel's 131 minutes.
    # These apply to sockets with SO_KEEPALIVE (tcp(7)), which database servers set.
    "net.ipv4.tcp_keepalive_time": "15",
    "net.ipv4.tcp_keepalive_intvl": "5",
    "net.ipv4.tcp_keepalive_probes": "5",
}


class HostFacts(msgspec.Struct, frozen=True):
    """What the machine allows, and the runtime's settings."""

    cgroup_path: str
    limits_swap: bool
    is_v1: bool  # cgroup v1: the CPU weight has another name there
    nofile: int  # at most this process's hard limit: raising it needs CAP_SYS_RESOURCE
    oom_score_adj: int  # at least this process's value, for the same reason
    shm_bytes: int
    seccomp: dict[str, object]
    seccomp_program: str | None = None  # the compiled profile, for crun
    own_capabilities: frozenset[str] = frozenset(ALL_CAPABILITIES)  # the capabilities that can be granted
    devices: tuple["HostDevice", ...] = ()  # the container's devices, with their numbers on the host
    users: "HostUsers | None" = None  # None: the container's root is the host's root
    apparmor: str = ""  # the AppArmor profile of unprivileged containers; empty: none
    has_recursive_ro: bool = False  # read-only mounts can include the file systems below them


class HostUsers(msgspec.Struct, frozen=True):
    """The container's user namespace."""

    path: str
    first_id: int  # host id of the container's root
    size: int


class HostDevice(msgspec.Struct, frozen=True):
    """A device node as it exists on the host."""

    path: str
    kind: str  # c: character device, b: block device
    major: int
    minor: int
    mode: int
    access: str
    gid: int = 0  # the container's process gets this group, so that it needs no root to open the device


def build_config(spec: ContainerSpec, account: Account, facts: HostFacts) -> dict[str, object]:
    """Return the whole document; the root file system is the bundle's `rootfs`."""
    namespaces = [{"type": kind} for kind in ("pid", "ipc", "uts", "mount", "cgroup")]
    if not spec.host_network:
        namespaces.append({"type": "network"} | ({} if spec.netns is None else {"path": str(spec.netns)}))
    mappings: dict[str, object] = {}
    if facts.users is not None:
        namespaces.insert(0, {"type": "user", "path": facts.users.path})
        ids = [{"containerID": 0, "hostID": facts.users.first_id, "size": facts.users.size}]
        mappings = {"uidMappings": ids, "gidMappings": ids}  # runc requires the mappings although the namespace exists
    return {
        "ociVersion": "1.0.2",
        "hostname": spec.hostname or spec.id,
        "annotations": {**spec.labels, **spec.annotations, **_program_annotation(spec, facts)},
        "root": {"path": "rootfs", "readonly": spec.read_only_root},
        "process": _process(spec, account, facts),
        "mounts": _mounts(spec, facts),
        "linux": {
            "namespaces": namespaces,
            "cgroupsPath": facts.cgroup_path,
            "resources": _resources(spec, facts),
            # On the host's network, runc refuses `net.` sysctls, and crun would change the host
            "sysctl": {**({} if spec.host_network else CONTAINER_SYSCTLS), **spec.sysctls},
            "devices": [_device(device) for device in facts.devices],
            **mappings,
            # The host unmounts its side of the root, which must not propagate into the container
            "rootfsPropagation": "private",
            **({} if spec.privileged else _confinement(facts)),
        },
    }


def granted_capabilities(spec: ContainerSpec, own: frozenset[str]) -> list[str]:
    """Return the capabilities of the container's root user."""
    if spec.privileged:
        return [name for name in ALL_CAPABILITIES if name in own]
    base = () if "ALL" in spec.drop_capabilities else CAPABILITIES
    kept = [name for name in base if name not in spec.drop_capabilities]
    return list(dict.fromkeys([*kept, *spec.add_capabilities]))


def _confinement(facts: HostFacts) -> dict[str, object]:
    return {
        "maskedPaths": list(MASKED_PATHS),
        "readonlyPaths": list(READONLY_PATHS),
        "seccomp": facts.seccomp,
    }


def _program_annotation(spec: ContainerSpec, facts: HostFacts) -> dict[str, str]:
    return {} if spec.privileged or facts.seccomp_program is None else {ANNOTATION: facts.seccomp_program}


def _device(device: HostDevice) -> dict[str, object]:
    return {
        "path": device.path,
        "type": device.kind,
        "major": device.major,
        "minor": device.minor,
        "fileMode": device.mode,
        "uid": 0,
        "gid": device.gid,
    }


def _process(spec: ContainerSpec, account: Account, facts: HostFacts) -> dict[str, object]:
    env = {"HOSTNAME": spec.hostname or spec.id, "HOME": account.home} | dict(spec.env)
    granted = granted_capabilities(spec, facts.own_capabilities)
    limits = {"nofile": (facts.nofile, facts.nofile), **spec.rlimits}
    groups = dict.fromkeys([*account.groups, *(device.gid for device in facts.devices if device.gid)])
    has_profile = facts.apparmor and not spec.privileged and NEEDS_MOUNTS not in granted
    return {
        **({"apparmorProfile": facts.apparmor} if has_profile else {}),
        "terminal": False,
        "args": list(spec.argv),
        "cwd": spec.cwd,
        "env": [f"{name}={value}" for name, value in env.items()],
        "user": {"uid": account.uid, "gid": account.gid, "additionalGids": [*groups]},
        "capabilities": {
            "bounding": granted,
            "effective": granted,
            "permitted": granted,
            "inheritable": [],
            "ambient": [],
        },
        "noNewPrivileges": not spec.privileged,
        "oomScoreAdj": facts.oom_score_adj,
        "rlimits": [
            {
                "type": f"RLIMIT_{name.upper()}",
                "soft": NO_LIMIT if soft < 0 else soft,
                "hard": NO_LIMIT if hard < 0 else hard,
            }
            for name, (soft, hard) in limits.items()
        ],
    }


def _resources(spec: ContainerSpec, facts: HostFacts) -> dict[str, object]:
    resources: dict[str, object] = {
        "devices": [  # the OCI runtime adds null, zero, random, tty and pts itself
            {"allow": spec.privileged, "access": "rwm"},
            *(
                {
                    "allow": True,
                    "type": device.kind,
                    "major": device.major,
                    "minor": device.minor,
                    "access": device.access,
                }
                for device in facts.devices
            ),
        ],
        "pids": {"limit": spec.pids},
    }
    cpu: dict[str, int] = {}
    unified: dict[str, str] = {}
    if spec.reserved_bytes and not facts.is_v1:
        unified["memory.low"] = str(spec.reserved_bytes)
    if spec.cpu_millicores is not None:
        cpu |= {"period": CPU_PERIOD_US, "quota": quota_us(spec.cpu_millicores)}
    if spec.cpu_weight is not None:
        if facts.is_v1:
            cpu["shares"] = shares_of(spec.cpu_weight)
        else:  # passed unchanged: runtimes convert shares differently, depending on their version
            unified["cpu.weight"] = str(spec.cpu_weight)
    if unified:
        resources["unified"] = unified
    if cpu:
        resources["cpu"] = cpu
    if spec.memory_bytes is not None:
        resources["memory"] = {"limit": spec.memory_bytes}
        if facts.limits_swap:  # the limit of memory plus swap: an equal value means no swap
            resources["memory"] = {"limit": spec.memory_bytes, "swap": spec.memory_bytes}
    return resources


def _mounts(spec: ContainerSpec, facts: HostFacts) -> list[dict[str, object]]:
    shm_bytes = spec.shm_bytes or facts.shm_bytes
    safe = ["nosuid", "noexec", "nodev"]
    mounts = [
        _mount("/proc", "proc", "proc", safe),
        _mount("/dev", "tmpfs", "tmpfs", ["nosuid", "strictatime", "mode=755", "size=65536k"]),
        _mount(
            "/dev/pts", "devpts", "devpts", ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]
        ),
        _mount("/dev/shm", "tmpfs", "shm", [*safe, "mode=1777", f"size={shm_bytes}"]),  # noqa: S108  # the container's /dev/shm
        _mount("/dev/mqueue", "mqueue", "mqueue", safe),
        _mount("/sys", "sysfs", "sysfs", [*safe, "rw" if spec.privileged else "ro"]),
        _mount("/sys/fs/cgroup", "cgroup", "cgroup", [*safe, "relatime", "rw" if spec.privileged else "ro"]),
    ]
    for mount in sorted(spec.mounts, key=lambda mount: mount.target.count("/")):  # outer mounts first
        access = "ro" if mount.read_only else "rw"
        if mount.source is not None:
            recursive = ["rro"] if mount.read_only and facts.has_recursive_ro and not mount.is_file else []
            options = ["rbind", "rprivate", "nosuid", "nodev", access, *recursive]
            mounts.append(_mount(mount.target, "bind", str(mount.source), options))
        else:
            size = [] if mount.size_bytes is None else [f"size={mount.size_bytes}"]
            mounts.append(_mount(mount.target, "tmpfs", "tmpfs", ["nosuid", "nodev", "mode=1777", *size, access]))
    for file in spec.files:
        options = ["bind", "rprivate", "nosuid", "nodev", *([] if file.is_program else ["noexec"])]
        options.append("ro" if file.read_only else "rw")
        mounts.append(_mount(file.target, "bind", str(file.source), options))
    return mounts


def _mount(target: str, kind: str, source: str, options: list[str]) -> dict[str, object]:
    return {"destination": target, "type": kind, "source": source, "options": options}
