"""Records of Docker's Engine API, as far as the import reads them (docs.docker.com/reference/api/engine).

Docker writes `null` for most empty lists and maps; `engine.py` leaves those fields out. Fields that are marked
"not from Docker" hold what the import derives.
"""

from collections.abc import Mapping
from typing import Any, ClassVar

import msgspec

Labels = Mapping[str, str]

SHORT_ID_CHARS = 12


class _Record(msgspec.Struct, frozen=True, rename="pascal"):
    """Docker writes names such as `HostConfig`."""


class State(_Record, frozen=True):
    """The state of a container's first process."""

    status: str = ""
    running: bool = False
    pid: int = 0
    exit_code: int = 0
    started_at: str = ""  # RFC 3339


class Healthcheck(_Record, frozen=True):
    """A health check. Durations are nanoseconds; 0 means Docker's default."""

    test: list[str] = []
    interval: int = 0
    timeout: int = 0
    start_period: int = 0
    retries: int = 0


class Program(_Record, frozen=True):
    """The settings that an image and its containers have in common."""

    image: str = ""
    hostname: str = ""
    domainname: str = ""
    tty: bool = False
    open_stdin: bool = False
    user: str = ""
    env: list[str] = []
    cmd: list[str] = []
    entrypoint: list[str] = []
    working_dir: str = ""
    labels: dict[str, str] = {}
    exposed_ports: dict[str, Any] = {}
    healthcheck: Healthcheck = Healthcheck()
    stop_signal: str = ""
    stop_timeout: int = 0


class PortBinding(_Record, frozen=True):
    """An address and port of the machine that lead to a port of the container."""

    host_ip: str = ""
    host_port: str = ""


class RestartPolicy(_Record, frozen=True):
    """When Docker starts the container again."""

    name: str = ""


class LogConfig(_Record, frozen=True):
    """Where the container's output goes."""

    type: str = ""
    config: dict[str, str] = {}


class Ulimit(_Record, frozen=True):
    """A limit of setrlimit(2)."""

    name: str
    soft: int
    hard: int


class Device(_Record, frozen=True):
    """A device of the machine."""

    path_on_host: str = ""
    path_in_container: str = ""


class MountOptions(_Record, frozen=True):
    """The options of one type of mount."""

    subpath: str = ""
    size_bytes: int = 0


class MountRequest(_Record, frozen=True):
    """A mount as `--mount` declared it. Only this record has its options."""

    target: str = ""
    volume_options: MountOptions = MountOptions()
    tmpfs_options: MountOptions = MountOptions()


class HostConfig(_Record, frozen=True):
    """The settings of a container that depend on the machine, as far as the import handles them by name."""

    network_mode: str = ""
    port_bindings: dict[str, list[PortBinding]] = {}
    restart_policy: RestartPolicy = RestartPolicy()
    log_config: LogConfig = LogConfig()
    cap_add: list[str] = []
    cap_drop: list[str] = []
    devices: list[Device] = []
    device_requests: list[dict[str, Any]] = []
    extra_hosts: list[str] = []
    privileged: bool = False
    readonly_rootfs: bool = False
    shm_size: int = 0
    memory: int = 0
    nano_cpus: int = 0
    pids_limit: int = 0
    sysctls: dict[str, str] = {}
    tmpfs: dict[str, str] = {}
    ulimits: list[Ulimit] = []
    auto_remove: bool = False
    cpu_quota: int = 0
    cpu_period: int = 0
    links: list[str] = []  # /NAME:/OWN_NAME/ALIAS
    volumes_from: list[str] = []  # NAME[:MODE]
    mounts: list[MountRequest] = []


class Mount(_Record, frozen=True):
    """A mounted volume, folder or file. `source`: where its data is on the machine, see `locate_mounts`."""

    type: str = ""
    name: str = ""
    source: str = ""
    destination: str = ""
    driver: str = ""
    rw: bool = msgspec.field(default=True, name="RW")
    propagation: str = ""
    subpath: str = ""  # the mounted folder of the volume; not from Docker
    storage: str = ""  # such as `nfs`, if the data is in no folder of the machine; not from Docker


class FixedAddress(_Record, frozen=True):
    """The addresses that the user chose for a container."""

    ipv4: str = msgspec.field(default="", name="IPv4Address")
    ipv6: str = msgspec.field(default="", name="IPv6Address")


class Network(_Record, frozen=True):
    """The container's place in a network."""

    aliases: list[str] = []
    ip_address: str = msgspec.field(default="", name="IPAddress")
    fixed: FixedAddress = msgspec.field(default=FixedAddress(), name="IPAMConfig")
    links: list[str] = []  # NAME[:ALIAS]


class NetworkDetails(_Record, frozen=True):
    """A network in the answer to `GET /networks`."""

    name: str
    driver: str = ""
    internal: bool = False


class NetworkSettings(_Record, frozen=True):
    """The container's networks."""

    networks: dict[str, Network] = {}


class Container(_Record, frozen=True):
    """The answer to `GET /containers/ID/json`. `image`: the ID of its image; `config.image`: the name."""

    id: str
    name: str
    image: str = ""
    state: State = State()
    config: Program = Program()
    host_config: HostConfig = HostConfig()
    mounts: list[Mount] = []
    network_settings: NetworkSettings = NetworkSettings()
    notes: list[str] = []  # what the import cannot read; not from Docker
    other_settings: dict[str, Any] = {}  # the fields of Docker's HostConfig that `HostConfig` lacks; not from Docker

    @property
    def labels(self) -> Labels:
        """Return the labels, including those of the image."""
        return self.config.labels

    @property
    def short_name(self) -> str:
        """Return the name without Docker's slash."""
        return self.name.lstrip("/")

    @property
    def networks(self) -> dict[str, Network]:
        """Return the networks by name."""
        return self.network_settings.networks

    @property
    def links(self) -> list[tuple[str, str]]:
        """Return the name and the alias of each container that `--link` named."""
        texts = [*self.host_config.links, *(link for network in self.networks.values() for link in network.links)]
        pairs = (text.partition(":")[::2] for text in texts)
        return [(name.lstrip("/"), (alias or name).rpartition("/")[2]) for name, alias in pairs]

    def is_called(self, reference: str) -> bool:
        """Return whether a name or an ID, as commands of Docker take them, means this container."""
        return reference == self.short_name or (len(reference) >= SHORT_ID_CHARS and self.id.startswith(reference))


def read_container(answer: dict[str, Any]) -> Container:
    """Return the container of an answer without nulls. Raises msgspec.ValidationError."""
    container = msgspec.convert(answer, Container)
    handled = HostConfig.__struct_encode_fields__
    others = {key: value for key, value in answer.get("HostConfig", {}).items() if key not in handled}
    return msgspec.structs.replace(container, other_settings=others)


class Image(_Record, frozen=True):
    """The answer to `GET /images/NAME/json`."""

    id: str
    repo_tags: list[str] = []
    repo_digests: list[str] = []
    architecture: str = ""
    size: int = 0
    config: Program = Program()


class Volume(_Record, frozen=True):
    """A volume in the answer to `GET /volumes`."""

    name: str
    driver: str = ""
    mountpoint: str = ""
    options: dict[str, str] = {}
    labels: dict[str, str] = {}


class Volumes(_Record, frozen=True):
    """The answer to `GET /volumes`."""

    volumes: list[Volume] = []


class Change(_Record, frozen=True):
    """An entry in the answer to `GET /containers/ID/changes`."""

    DELETED: ClassVar[int] = 2

    path: str
    kind: int


class Listed(_Record, frozen=True):
    """A container in the answer to `GET /containers/json`."""

    id: str


class Info(_Record, frozen=True):
    """The answer to `GET /info`."""

    cgroup_version: str = ""
    security_options: list[str] = []

    @property
    def shifts_owners(self) -> bool:
        """Return whether files have other owners on the machine than in containers: userns-remap, or rootless."""
        return not {"name=userns", "name=rootless"}.isdisjoint(self.security_options)


class Host(msgspec.Struct, frozen=True):
    """Everything that a Docker host runs. `images`: by ID; it lacks those that were removed while in use."""

    containers: tuple[Container, ...]
    images: Mapping[str, Image]
    volumes: Mapping[str, Volume]
    networks: Mapping[str, NetworkDetails] = {}
    info: Info = Info()
