"""The table of a node's settings. The options of `zlayer serve`, the environment variables, the keys of `config.yaml`,
docs/settings.md and the `Config` of a node are generated from it."""

import ipaddress
from collections.abc import Mapping
from typing import Any, Literal, TypeAlias

import msgspec

from zlayer.config import API_PORT, Config
from zlayer.errors import ConfigError

Kind: TypeAlias = Literal[
    "text", "folder", "file", "port", "threads", "count", "choice", "flag", "capability", "address"
]

PREFIX = "ZLAYER"  # prefix of the environment variables
PORTS, THREADS, COUNTS = (1, 65535), (0, 128), (0, 100_000)


class Setting(msgspec.Struct, frozen=True):
    """One setting of a node."""

    option: str  # `--http-port`; synonyms follow, separated by blanks
    path: str  # the field of Config, such as `http_port` or `proxy.threads`
    help: str = ""
    default: str = ""  # the default value as help texts show it; empty: they show none
    kind: Kind = "text"
    metavar: str | None = None
    choices: tuple[str, ...] = ()  # allowed values of the kind `choice`
    is_repeated: bool = False
    turns_off: bool = False  # the flag sets its field, which is true by default, to false
    is_live: bool = False  # a running node applies a change after SIGHUP; other settings need a restart

    @property
    def flag(self) -> str:
        """The option without synonyms, such as `--http-port`."""
        return self.option.split()[0]

    @property
    def name(self) -> str:
        """The key in `config.yaml` and the parameter's name in click, such as `http_port`."""
        return self.flag.removeprefix("--").replace("-", "_")

    @property
    def variable(self) -> str:
        """The environment variable, such as `ZLAYER_HTTP_PORT`."""
        return f"{PREFIX}_{self.name.upper()}"


class SourcedValue(msgspec.Struct, frozen=True):
    """A setting's value, and where it was set."""

    value: Any
    origin: str  # `--http-port`, `ZLAYER_HTTP_PORT`, `/etc/zlayer/config.yaml:3`


class Settings(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of a node, merged from all sources."""

    config: Config
    values: Mapping[str, SourcedValue] = {}  # by name; a setting without an entry has its default
    warnings: tuple[str, ...] = ()  # probable mistakes, each in a sentence


SETTINGS = (
    Setting("--data-dir", "data_dir", "State, images and logs.", "/var/lib/zlayer", "folder"),
    Setting("--run-dir", "run_dir", "Sockets of the running node.", "/run/zlayer", "folder"),
    Setting("--config-dir", "config_dir", "Configuration files.", "/etc/zlayer", "folder"),
    Setting("--instance", "instance", "Prefix of all names that this node uses on the machine.", "zlayer"),
    Setting("--node", "node", "This node's name.", "the host's"),
    Setting("--http-port", "http_port", "Public port for HTTP.", "80", "port", is_live=True),
    Setting(
        "--address-range",
        "address_range",
        "IPv4 addresses of containers and services. Fixed at the first start.",
        "10.200.0.0/16",
        metavar="NETWORK",
    ),
    Setting(
        "--service-range",
        "service_range",
        "The part of the IPv4 addresses for services. Fixed at the first start.",
        "their last sixteenth",
        metavar="NETWORK",
    ),
    Setting(
        "--ula-prefix",
        "ula_prefix",
        "IPv6 addresses of containers and services. Fixed at the first start.",
        "fd7a:6c61:7965::/48",
        metavar="NETWORK",
    ),
    Setting(
        "--trusted-proxy",
        "trusted_proxies",
        "Load balancers whose X-Forwarded-* fields and PROXY headers are trusted, such as 10.0.0.0/8.",
        metavar="NETWORK",
        is_repeated=True,
        is_live=True,
    ),
    Setting(
        "--advertise",
        "advertise",
        "The address where other machines reach this one.",
        "its addresses",
        metavar="ADDRESS",
        is_repeated=True,
    ),
    Setting(
        "--api-listen --bind",
        "api_listen",
        f"Also serve the API at this address, over TLS and for users with a token. The default port is {API_PORT}.",
        "nowhere",
        "address",
        "ADDRESS[:PORT]",
        is_live=True,
    ),
    Setting(
        "--metrics-listen",
        "metrics_listen",
        "Also serve /metrics, /livez and /readyz at this address, over HTTP and without a token.",
        "nowhere",
        "address",
        "ADDRESS:PORT",
        is_live=True,
    ),
    Setting(
        "--api-rate",
        "api.requests_per_s",
        "Requests per second that one user may send over TCP, and twice as many per address; 0: no limit.",
        "100",
        "count",
        is_live=True,
    ),
    Setting(
        "--no-swagger", "swagger", "Do not serve the API's documentation at /swagger-ui.", kind="flag", turns_off=True
    ),
    Setting(
        "--runtime",
        "runtime",
        "The container runtime. Fixed at the first start.",
        "auto",
        "choice",
        choices=("auto", "oci", "containerd"),
    ),
    Setting(
        "--oci-binary",
        "oci_binary",
        "The program that runs containers. Fixed at the first start.",
        "auto",
        "choice",
        choices=("auto", "runc", "crun"),
    ),
    Setting(
        "--userns",
        "userns",
        "auto: root in a container is an unprivileged user on this machine, except in privileged services and with "
        "containerd.",
        "off",
        "choice",
        choices=("auto", "off"),
    ),
    Setting("--containerd-socket", "containerd_socket", "The socket of containerd.", "/run/containerd/containerd.sock"),
    Setting("--threads", "proxy.threads", "Threads of the proxy; 0: one per CPU core.", kind="threads", is_live=True),
    Setting(
        "--cache-memory",
        "proxy.cache_memory_mib",
        "Memory for the proxy's cache, in MiB, at most half of the proxy's limit; 0: a quarter of that limit.",
        "0",
        "count",
        metavar="MIB",
    ),
    Setting(
        "--tls-records",
        "proxy.tls_records",
        "What encrypts TLS 1.3 connections after the handshake: the proxy's own code, or OpenSSL's libssl.",
        "own",
        "choice",
        choices=("own", "libssl"),
        is_live=True,
    ),
    Setting(
        "--congestion-control",
        "proxy.congestion_control",
        "TCP congestion control of public ports: BBR in place of cubic or Reno, or always the machine's default.",
        "bbr",
        "choice",
        choices=("bbr", "machine"),
        is_live=True,
    ),
    Setting(
        "--allow-capability",
        "policy.capabilities",
        "A capability that services may add; ALL: every capability.",
        kind="capability",
        metavar="CAP",
        is_repeated=True,
        is_live=True,
    ),
    Setting(
        "--allow-device",
        "policy.devices",
        "A device that services may use: its path, or a kind of CDI devices such as nvidia.com/gpu.",
        metavar="DEVICE",
        is_repeated=True,
        is_live=True,
    ),
    Setting(
        "--allow-host-path",
        "policy.host_paths",
        "A folder of this machine that services may mount, also its subfolders.",
        metavar="DIR",
        is_repeated=True,
        is_live=True,
    ),
    Setting(
        "--allow-host-port",
        "policy.host_ports",
        "A port of this machine's programs that services may use (see docs/network.md).",
        kind="port",
        metavar="PORT",
        is_repeated=True,
        is_live=True,
    ),
    Setting(
        "--allow-privileged",
        "policy.privileged",
        "Allow privileged services, which can control the whole machine.",
        kind="flag",
        is_live=True,
    ),
    Setting(
        "--allow-host-network",
        "policy.host_network",
        "Allow services that use this machine's own network, and so reach whatever the machine reaches.",
        kind="flag",
        is_live=True,
    ),
    Setting(
        "--allow-metadata",
        "policy.metadata",
        "Let containers reach the cloud's metadata service, and so use this machine's instance role. Previews and "
        "builds never do.",
        kind="flag",
        is_live=True,
    ),
    Setting(
        "--pass-env",
        "pass_env",
        "A variable of this process that deployment files can use as `$E:NAME`.",
        metavar="NAME",
        is_repeated=True,
    ),
    Setting("--https-port", "https_port", "Public port for HTTPS.", "443", "port", is_live=True),
    Setting(
        "--acme-agree-terms",
        "acme.agree_terms",
        "Accept the certificate authority's terms, and turn on ACME.",
        kind="flag",
        is_live=True,
    ),
    Setting("--acme-contact", "acme.contact", "Your mail address, for the certificate authority.", is_live=True),
    Setting(
        "--acme-staging",
        "acme.staging",
        "Use Let's Encrypt's staging environment, for tests.",
        kind="flag",
        is_live=True,
    ),
    Setting(
        "--acme-directory",
        "acme.directory",
        "URL of another certificate authority's ACME directory.",
        "Let's Encrypt",
        is_live=True,
    ),
    Setting(
        "--acme-ca-bundle", "acme.ca_bundle", "CA certificates that verify the ACME server.", kind="file", is_live=True
    ),
    Setting(
        "--acme-eab-file",
        "acme.eab_file",
        "Key ID and HMAC key for external account binding, on two lines.",
        kind="file",
        is_live=True,
    ),
    Setting(
        "--acme-profile",
        "acme.profile",
        "The certificate authority's profile for new certificates, such as `shortlived`.",
        is_live=True,
    ),
    Setting(
        "--acme-ask-url",
        "acme.ask_url",
        "URL that approves or refuses a certificate on demand. It is called with `?domain=HOST`.",
        is_live=True,
    ),
    Setting(
        "--peer",
        "images.peers",
        "A node to get images from before asking their registry.",
        metavar="HOST:PORT",
        is_repeated=True,
    ),
    Setting("--peer-listen", "images.peer_listen", "Serve images to other nodes at this address.", metavar="HOST:PORT"),
    Setting(
        "--image-check-every",
        "images.check_every_hours",
        "Hours between two checks whether registries have newer images; 0: no checks.",
        "24",
        "count",
    ),
    Setting("--otlp-url", "traces.url", "Send traces of deploys and requests to this OTLP receiver.", metavar="URL"),
    Setting("--otlp-logs", "traces.has_logs", "Also send the output of containers, and events.", kind="flag"),
    Setting(
        "--otlp-headers-file",
        "traces.headers_file",
        "Headers for the OTLP receiver, each on a line as `Name: value`.",
        kind="file",
    ),
    Setting("--otlp-ca-bundle", "traces.ca_bundle", "CA certificates that verify the OTLP receiver.", kind="file"),
    Setting(
        "--backup-every",
        "backups.every_hours",
        "Hours between two automatic backups of the state; 0: no automatic backups.",
        "24",
        "count",
        is_live=True,
    ),
    Setting(
        "--backup-keep",
        "backups.keep",
        "How many backups to keep. The newest is always kept.",
        "7",
        "count",
        is_live=True,
    ),
    Setting("--backup-dir", "backups.folder", "The folder for backups.", "DATA_DIR/backups", "folder", is_live=True),
    Setting(
        "--backup-command",
        "backups.command",
        "Shell command that copies each new backup to another place; $1 is the backup's path.",
        metavar="COMMAND",
        is_live=True,
    ),
    Setting(
        "--log-driver",
        "log_driver",
        "journald: also write the output of containers to the journal.",
        "file",
        "choice",
        choices=("file", "journald"),
        is_live=True,
    ),
    Setting(
        "--log-level",
        "log_level",
        "The least severe messages that the node logs.",
        kind="choice",
        choices=("debug", "info", "warning", "error"),
        is_live=True,
    ),
    Setting(
        "--log-format",
        "log_format",
        "auto: text at a terminal, otherwise JSON.",
        kind="choice",
        choices=("auto", "text", "json"),
        is_live=True,
    ),
)


def build_config(values: Mapping[str, Any]) -> Config:
    """Return the configuration with these values, by the settings' names. None, False and empty lists stand for the
    default. Raises ConfigError."""
    config = Config()
    fields_of: dict[str, dict[str, Any]] = {"": {}}  # by the record inside Config; "" is Config itself
    for setting in SETTINGS:
        value = values.get(setting.name)
        if value is not None and value is not False and value != ():
            record, _, field = setting.path.rpartition(".")
            fields_of.setdefault(record, {})[field] = _parse_value(setting, value)
    own_fields = fields_of.pop("")
    for record, fields in fields_of.items():
        own_fields[record] = msgspec.structs.replace(getattr(config, record), **fields)
    return msgspec.structs.replace(config, **own_fields)


def config_value(config: Config, setting: Setting) -> Any:
    """Return the value of a setting."""
    record, _, field = setting.path.rpartition(".")
    return getattr(getattr(config, record) if record else config, field)


def file_value(config: Config, setting: Setting) -> Any:
    """Return the value of a setting as `config.yaml` has it."""
    value = config_value(config, setting)
    return not value if setting.turns_off else value


def _parse_value(setting: Setting, value: Any) -> Any:
    match setting.kind:
        case "folder" | "file":
            return str(value.resolve())
        case "capability":
            return tuple(map(_capability_name, value))
        case "address":
            return _parse_address(setting, value)
        case "flag":
            return not setting.turns_off
        case _:
            return value


def _capability_name(name: str) -> str:
    """Return the name in the form CAP_NET_ADMIN, also for net_admin; ALL is unchanged."""
    capability = name.upper().removeprefix("CAP_")
    return capability if capability == "ALL" else f"CAP_{capability}"


def _parse_address(setting: Setting, text: str) -> str:
    """Return ADDRESS:PORT, with brackets around an IPv6 address; empty for an empty text. Raises ConfigError."""
    if not text:
        return ""
    bracketed = f"[{text}]" if text.count(":") > 1 and not text.startswith("[") else text
    address, _, port = (
        (bracketed, "", "") if bracketed.endswith("]") or ":" not in bracketed else bracketed.rpartition(":")
    )
    if not port and setting.path == "api_listen":
        port = str(API_PORT)
    try:
        ip = ipaddress.ip_address("127.0.0.1" if address == "localhost" else address.strip("[]"))
        if not (port.isascii() and port.isdigit() and 0 < int(port) < 1 << 16):
            raise ValueError(f"{port!r} is not a port" if port else "the port is missing")
    except ValueError as exc:
        raise ConfigError(
            f"{text!r} is not {setting.metavar}",
            where=setting.flag,
            why=str(exc),
            fix=f"write an address of this machine and a port, such as 0.0.0.0:{API_PORT} for all of them",
        ) from exc
    return f"[{ip}]:{port}" if ip.version == 6 else f"{ip}:{port}"
