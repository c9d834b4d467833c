"""Turns the remaining fields of a container's HostConfig into keys of a compose file.

The converter converts each key or makes a remark about it. So no setting is lost silently, not even one of a later
version of Docker.
"""

import re
from collections.abc import Mapping
from typing import Any

from zlayer.cli.docker.inspected import Container, Info

# `Container.mounts` has the first two. The others describe the client or the engine, not the container
_IGNORED = frozenset({"Binds", "VolumeDriver", "ConsoleSize", "ContainerIDFile", "CgroupManager", "ReadonlyPaths"})
# The defaults of Docker and Podman, besides empty values
_DEFAULTS: Mapping[str, tuple[object, ...]] = {
    "IpcMode": ("private", "shareable"),
    "PidMode": ("private",),
    "UTSMode": ("private",),
    "CgroupnsMode": ("private",),
    "CgroupMode": ("private", "host"),
    "Cgroups": ("default",),
    "Isolation": ("default",),
    "Runtime": ("runc", "io.containerd.runc.v2", "oci"),
    "MemorySwappiness": (-1,),
}
_KEYS = {  # where the key is not the field's name in lower case
    "IpcMode": "ipc",
    "PidMode": "pid",
    "UTSMode": "uts",
    "CgroupnsMode": "cgroup",
    "CpusetCpus": "cpuset",
    "DnsOptions": "dns_opt",
    "MemoryReservation": "mem_reservation",
    "MemorySwap": "memswap_limit",
    "MemorySwappiness": "mem_swappiness",
}
_WORD_START = re.compile(r"(?<=[a-z0-9])(?=[A-Z])")
_ENGINE_ANNOTATIONS = ("io.podman.", "io.container.", "io.kubernetes.", "org.opencontainers.", "org.systemd.")


def other_keys(container: Container, info: Info) -> dict[str, Any]:
    """Return a key for each field that `HostConfig` lacks and that differs from its default."""
    settings = dict(container.other_settings)
    config = container.host_config
    if settings.pop("MaskedPaths", None) == [] and not config.privileged:  # Docker keeps only the option's effect
        settings["SecurityOpt"] = [*settings.get("SecurityOpt", ()), "systempaths=unconfined"]
    annotations = settings.pop("Annotations", {})  # the converter would replace the labels by them
    settings["OciAnnotations"] = [key for key in annotations if not key.startswith(_ENGINE_ANNOTATIONS)]
    defaults = {**_DEFAULTS, "MemorySwap": (config.memory, 2 * config.memory)}
    if info.cgroup_version != "2":
        defaults["CgroupnsMode"] = ("private", "host")
    keys = {
        _KEYS.get(field) or _WORD_START.sub("_", field).lower(): value
        for field, value in settings.items()
        if value and field not in _IGNORED and value not in defaults.get(field, ())
    }
    if any(mount.propagation.endswith(("shared", "slave")) for mount in container.mounts):
        keys["bind_propagation"] = True
    return {key: str(value) if key == "mem_reservation" else value for key, value in keys.items()}
