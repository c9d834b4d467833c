"""Declares the fields of a deployment, of its services, and of what a service's container consists of."""

from functools import partial
from typing import Any, cast

import msgspec

from zlayer.model.deployment import (
    Capabilities,
    Command,
    Deployment,
    Device,
    FileSpec,
    Join,
    LogLimits,
    Network,
    Overlay,
    Overlays,
    Placement,
    Reserve,
    Resources,
    Service,
    Volume,
)
from zlayer.spec import hints, translate
from zlayer.spec.cron import parse_cron
from zlayer.spec.document import Mapping, Node, Scalar
from zlayer.spec.expand.compose import COMPOSE_FIELD
from zlayer.spec.expand.databases import DATABASE_FIELDS, ENGINES
from zlayer.spec.expand.environments import ENVIRONMENTS_FIELD
from zlayer.spec.expand.file import EXPAND_FIELD
from zlayer.spec.expand.references import has_evident_reference, list_expandable, restore_references
from zlayer.spec.expand.release import RELEASE_FIELD
from zlayer.spec.fields_endpoint import ENDPOINT
from zlayer.spec.fields_image import IMAGE
from zlayer.spec.fields_run import BACKUP, DEPENDENCY, ERRORS, HEALTH, INIT, JOB, SCALE, STANDBY, STOP, UPDATE
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.scalar_shapes import (
    ALIAS,
    CAPABILITY,
    CPU,
    DEPLOYMENT_NAME,
    DEVICE_PATH,
    ENTRY_NAME,
    ENV_NAME,
    ENV_VALUE,
    EXTRA_HOST,
    FILE_PATH,
    GROUP,
    HOSTNAME,
    LABEL_NAME,
    MEMORY,
    OWNER,
    PORT,
    PROJECT_PATH,
    SECRET_NAME,
    SENT_IMAGE,
    SERVICE_NAME,
    SOURCE_TEXT,
    SOURCE_TEXTS,
    SUBPATH,
    SYSCTL_NAME,
    TARGET_PATH,
    TEXT,
    TIMEZONE,
    USER,
    ModeShape,
    UlimitShape,
)
from zlayer.spec.shapes import Choice, Flag, Integer, ListOf, MapOf, ParsedScalar, Schema
from zlayer.spec.static.fields import STATIC, ServiceTable
from zlayer.spec.tables import Field, Table

JOB_KINDS = frozenset({"job", "cron"})
SERVICE_ONLY = ("scale", "update", "health", "standby", "restart")  # keys that a job or cron may not have
CRON_ONLY = ("schedule", "timezone", "concurrency", "catch_up")

_ULIMITS = "as|core|cpu|data|fsize|locks|memlock|msgqueue|nice|nofile|nproc|rss|rtprio|rttime|sigpending|stack"


def _omit_from_service(record: msgspec.Struct, field: Field) -> bool:
    """Return whether `dump` omits the field because the parser rejects it for this kind of service."""
    assert isinstance(record, Service)  # noqa: S101  # the record type of this table
    return (
        (record.rtype in JOB_KINDS and field.name in SERVICE_ONLY)
        or (record.rtype in JOB_KINDS and field.name == "backup" and record.backup is None)
        or (record.rtype not in JOB_KINDS and field.name == "job")
        or (record.rtype != "cron" and field.name in CRON_ONLY)
        or (field.name == "image" and record.static is not None and record.static.folder is not None)
    )


def _omit_from_volume(record: msgspec.Struct, field: Field) -> bool:
    """Return whether `dump` omits the field: the parser rejects `tmpfs: false`."""
    return field.name == "tmpfs" and not getattr(record, field.target)


COMMAND = Table(
    Command,
    "Command",
    "The command that the container runs. With args alone, the image's ENTRYPOINT stays. With entrypoint "
    "alone, its CMD stays too, unlike with Docker: write `args: []` to remove it.",
    (
        Field("entrypoint", SOURCE_TEXTS, "Replaces the image's ENTRYPOINT.", default_text="the image's"),
        Field("args", SOURCE_TEXTS, "Replaces the image's CMD.", default_text="the image's"),
        Field("workdir", FILE_PATH, "The working directory.", default_text="the image's"),
    ),
    hints=hints.COMMAND,
    convert_value=translate.args,
)

RESERVE = Table(
    Reserve,
    "Reserve",
    "Reserved for one replica. The reservations on a node never add up to more than it has.",
    (
        Field("cpu", CPU, "The number of cores, for example `0.5`.", "cpu_millicores", default_text="not reserved"),
        Field(
            "memory",
            MEMORY,
            "The memory, for example `512Mi`. With cgroup v2, the kernel takes memory from other containers first.",
            "memory_bytes",
            default_text="not reserved",
        ),
    ),
)

RESOURCES = Table(
    Resources,
    "Resources",
    "Limits of one replica. The scheduler counts them when it places replicas, although limits may add up to more than "
    "a node has; where none is set, it counts 0.1 cores and 64Mi.",
    (
        Field("cpu", CPU, "The number of cores, for example `0.5`.", "cpu_millicores", default_text="no limit"),
        Field(
            "memory",
            MEMORY,
            "The memory, for example `512Mi`. A container that needs more is killed.",
            "memory_bytes",
            default_text="no limit",
        ),
        Field("pids", Integer(1, 4_194_304), "The number of processes and threads."),
        Field(
            "cpu_weight",
            Integer(1, 10_000),
            "The share of the CPU if the node has too little for all. Containers without this field have 100; one "
            "with 200 gets twice as much.",
            default_text="the kernel's (100)",
        ),
        Field(
            "gpus",
            Integer(0, 64),
            "The number of graphics cards. Each is for one replica alone, so an update stops the replica before its "
            "successor starts.",
        ),
        Field("reserve", RESERVE, "What the node must have for each replica.", default_text="nothing"),
    ),
    hints=hints.RESOURCES,
)

FILE = Table(
    FileSpec,
    "File",
    "A file that is created in the container, on a tmpfs. Write exactly one of secret and content.",
    (
        Field("target", TARGET_PATH, "The path in the container.", required=True, example="/etc/app.conf"),
        Field(
            "secret",
            SECRET_NAME,
            "The name of the secret whose value is the content, see `zlayer secret set`. The file is in memory and "
            "belongs to the container's user. Binary values work only here.",
            default_text="none",
        ),
        Field(
            "content",
            TEXT,
            "The content. `${S:name}` and the other references with braces are replaced as in `env`.",
            default_text="none",
        ),
        Field("mode", ModeShape(), "The permission bits."),
    ),
)


def _isolated_fixed(_: object) -> str:
    return "only the default is accepted; `expose: cluster` on an endpoint admits other deployments"


def _overlay(title: str, doc: str, base: Overlay) -> Table:
    fields = (
        Field("enabled", Flag(), "Connect the service to this network."),
        Field("encrypted", Flag(), "Encrypt traffic between nodes. Traffic inside a node does not leave it."),
        Field(
            "isolated",
            Flag(),
            "Admit only members of this network. Only the default is accepted; to admit other deployments, write "
            "`expose: cluster` on an endpoint.",
            served=_isolated_fixed,
        ),
    )
    return Table(Overlay, title, doc, fields, base=base)


NETWORK = Table(
    Network,
    "Network",
    "The networks of the service, and which nodes may join it.",
    convert_value=translate.network,
    fields=(
        Field(
            "overlays",
            Table(
                Overlays,
                "Overlays",
                "The networks of a service.",
                (
                    Field(
                        "service",
                        _overlay("Service overlay", "Connects the replicas of this service only.", Overlays().service),
                        "Connects the replicas of this service only.",
                    ),
                    Field(
                        "global",
                        _overlay("Global overlay", "Connects all services of the deployment.", Overlays().global_),
                        "Connects all services of the deployment.",
                        "global_",
                    ),
                ),
            ),
            "The networks of the service.",
        ),
        Field(
            "host_ports",
            ListOf(PORT),
            "TCP ports of programs on the replica's machine, which the containers reach at host.zlayer.internal. The "
            "node must allow them: setting `allow_host_port`.",
            example="[5432]",
        ),
        Field(
            "host",
            Flag(),
            "Use the node's own network: the container listens on the node's addresses and reaches whatever the node "
            "reaches. At most one replica per node, and only public endpoints. The node must allow it: setting "
            "`allow_host_network`. An update stops the replica before the next one starts. Its ports must differ from "
            "the public ports of other services. Other containers reach it by `host_ports`.",
        ),
        Field(
            "share",
            SERVICE_NAME,
            "Use the network of another service, for example of a VPN client.\n\n"
            "Replica N runs beside replica N of that service, and has its addresses and its route to the internet. "
            "`scale` comes from that service, too. Each service declares the endpoints on which it listens. When "
            "the other service is updated or restarted, new requests wait, and open ones are cut.\n\n"
            "Public tcp and udp clients appear as 192.0.0.8, because answers to their own addresses would go into "
            "the tunnel. Containers see that address and `address_range` as local networks, which VPN clients keep "
            "outside of their tunnel.",
            default_text="none",
        ),
        Field(
            "aliases",
            ListOf(ALIAS),
            "Further names of the service in its deployment's DNS, also with `_` and dots. A service's own name takes "
            "precedence. If several services have the same alias, it leads to the first by name.",
            example="[smtp]",
        ),
        Field(
            "internet",
            Flag(),
            "false: the containers reach only their own deployment, and DNS answers only names of the cluster, as on "
            "an `internal` network of Docker. They still answer public endpoints. With both `overlays` disabled, they "
            "reach nothing.",
        ),
        Field(
            "closed_to",
            ListOf(SERVICE_NAME),
            "Services of this deployment whose connections are refused, except at public endpoints and those with "
            "`expose: cluster`. They still resolve the name. Open connections stay.",
            default_text="none",
        ),
        Field(
            "join",
            Table(
                Join,
                "Join",
                "Which nodes may add replicas with `zlayer join`.",
                (
                    Field(
                        "mode",
                        Choice("open", "token", "closed"),
                        "open: any trusted node; token: nodes with a token; closed: none.",
                    ),
                    Field(
                        "scope",
                        Choice("service", "global"),
                        "What a token is valid for: this service or the whole deployment.",
                    ),
                ),
            ),
            "Which nodes may add replicas with `zlayer join`.",
            served=False,
            default_note="machines join with a token of the cluster (`zlayer token create`), regardless of the file",
        ),
    ),
)

VOLUME = Table(
    Volume,
    "Volume",
    "A mount. Write one of name, source, host and tmpfs. A named volume stays on its node, and so do the "
    "replicas that use it.",
    (
        Field(
            "name",
            ENTRY_NAME,
            "The name of a volume that zlayer manages. A new volume starts with the files that the image has at the "
            "target.",
            default_text="none",
        ),
        Field(
            "source",
            PROJECT_PATH,
            "A file or folder beside this file, which `zlayer ship` and `zlayer deploy` send with its modes "
            "([compose.md](compose.md#mounted-files-and-folders)). A missing one is an empty folder.\n\n"
            "- Nothing is sent from outside of this file's folder. At a terminal, more than 100 MiB need a "
            "confirmation. A machine sends only changed files, but all of them the first time and every 32nd time.\n"
            "- An environment gets its own version of a file where there is one, such as `app.ini.staging`. A "
            "preview gets only such versions and the files that git tracks; without a repository, also all of a "
            "path that no service may write, except settings and data in `.gitignore`. It refuses "
            "any other file that is mounted by itself.\n"
            "- A path that a service may write gets the volume `name`, or one that is named after it, such as "
            "`db--data`. Paths below it are in the same volume, except that of a database. A path keeps the volume "
            "that it has in a stored revision, or that the service had at `target`.\n"
            "- The files belong to the container's user; with root, they keep their owners.\n"
            "- A file that the sender lacks is removed from the volume only if the sender has a git repository, and "
            "git tracked the file when it was last sent or has its deletion in the history. Other files stay, with "
            "one warning. So the deploy after a `git add` in a writable folder replaces its containers.",
            default_text="none",
        ),
        Field(
            "image",
            SENT_IMAGE,
            "The files that were sent for `source`. zlayer writes this field.",
            default_text="none",
        ),
        Field(
            "subpath",
            SUBPATH,
            "Mount only this folder or file of the named volume. A missing folder is created; a link is refused.",
            default_text="the whole volume",
        ),
        Field(
            "host",
            FILE_PATH,
            "A directory of the node. The node must allow it: setting `allow_host_path`. With `read_only: true`, it "
            "can be / or another one that contains zlayer's own directories. The container does not see those.",
            default_text="none",
        ),
        Field(
            "tmpfs",
            Flag(),
            "true: a file system in memory. Its content is lost when the container stops.",
            default_text="none",
        ),
        Field("target", TARGET_PATH, "The path in the container.", required=True, example="/data"),
        Field("read_only", Flag(), "Mount it read-only."),
        Field(
            "size",
            MEMORY,
            "The maximum size, for example `10Gi`. Not for host. A named volume is then an ext4 file system in a "
            "sparse file. It can grow while no container uses it, but not shrink.",
            "size_bytes",
            default_text="no limit",
        ),
        Field("mode", ModeShape(), "The permission bits of a tmpfs.", default_text='"1777"'),
        Field("owner", OWNER, "The owner of a tmpfs: uid[:gid].", default_text="root"),
        Field(
            "per_replica",
            Flag(),
            "Give each replica its own volume. An update then stops each replica before its successor starts. An "
            "existing volume keeps its setting.",
        ),
        Field(
            "shared",
            Flag(),
            "true: several replicas may write to it at the same time, also during an update. Never for a database.",
        ),
        Field(
            "backup", Flag(), "false: the bind mount stays out of backups, and restores leave it alone. Only for host."
        ),
    ),
    hints=hints.VOLUME,
    omit=_omit_from_volume,
    convert_value=translate.volume,
)

PLACEMENT = Table(
    Placement,
    "Placement",
    "The nodes on which replicas may run.",
    (
        Field(
            "mode",
            Choice("shared", "dedicated", "exclusive"),
            "shared: beside other replicas; dedicated: at most one replica of this service per node; exclusive: "
            "nothing else on the node. With dedicated and exclusive, every replica needs its own node; replicas "
            "that an update replaces do not count.",
        ),
        Field("strategy", Choice("spread", "pack"), "spread: distribute replicas over the nodes; pack: use few nodes."),
        Field(
            "node_selector",
            MapOf(LABEL_NAME, SOURCE_TEXT),
            "Labels that a node must have to get a replica, for example `{disk: ssd}`. `zlayer node label disk=ssd` "
            "sets one. Each node has the label `zlayer.arch` with its processor: `amd64` or `arm64`. Running replicas "
            "stay when labels change.",
        ),
        Field(
            "singleton",
            Flag(),
            "Never run two replicas at a time, not even if the nodes lose contact with each other. Implies "
            "`strategy: recreate` and a fixed scale of 1.",
        ),
        Field(
            "max_per_node",
            Integer(1, 1000),
            "The maximum number of replicas on a node. Replicas that an update replaces do not count.",
            default_text="no limit",
        ),
        Field(
            "nodes",
            ListOf(LABEL_NAME),
            "Names of the nodes that may run replicas, for example `[web-1]`.",
            default_text="all",
        ),
        Field(
            "near",
            ListOf(SERVICE_NAME),
            "Services of this deployment: only nodes that have a replica of each get one. Running replicas stay when "
            "those move.",
            default_text="none",
        ),
    ),
)

LOGS = Table(
    LogLimits,
    "Logs",
    "How much output of a replica is kept.",
    (
        Field("max_size", MEMORY, "The maximum size of one log file.", "max_size_bytes"),
        Field("max_files", Integer(1, 1000), "The number of log files that are kept."),
    ),
    hints=hints.LOGS,
)

CAPABILITIES = Table(
    Capabilities,
    "Capabilities",
    "Changes to the default set of Linux capabilities, see capabilities(7). The node must allow those to add: "
    "setting `allow_capability`.",
    (
        Field("add", ListOf(CAPABILITY), "Capabilities to add, for example `[NET_ADMIN]`."),
        Field("drop", ListOf(CAPABILITY), "Capabilities to remove; ALL removes all of them."),
    ),
    convert_value=translate.capabilities,
)


class _DeviceTable(Table):
    """Accepts a name in the place of the map: `/dev/fuse` means `{path: /dev/fuse}`."""

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar) and node.kind == "str":
            device, colon, _ = node.text.partition(":/")  # compose's PATH:PATH
            if colon:
                return self.refuse(node, path, report, fix=f"write `{device}`: its path in the container is the same")
            whole = Mapping(node.index)
            whole.entries["path"] = (Scalar(node.index, "path", True), node)
            return super().read(whole, path, report, at)
        return super().read(node, path, report, at)

    def schema(self) -> Schema:
        return {"anyOf": [{"type": "string"}, super().schema()]}


DEVICE = _DeviceTable(
    Device,
    "Device",
    "A device of the node, which the node must allow: setting `allow_device`. `/dev/fuse` means `{path: /dev/fuse}`.",
    (
        Field(
            "path",
            DEVICE_PATH,
            "The path of the device, the same on the node and in the container. Or the name of a CDI device, such as "
            "`nvidia.com/gpu=all`.",
            required=True,
            example="/dev/fuse",
        ),
        Field("read", Flag(), "Allow the container to read from it."),
        Field("write", Flag(), "Allow the container to write to it."),
        Field("mknod", Flag(), "Allow the container to create device files for it (mknod)."),
    ),
)

SERVICE = ServiceTable(
    Service,
    "Service",
    "A service, job or cron.",
    (
        Field(
            "rtype",
            Choice("service", "job", "cron"),
            "service: replicas that keep running; job: runs that end; cron: runs that a schedule starts.",
        ),
        Field(
            "image",
            IMAGE,
            "The container image.",
            required=True,
            unless=("static", *ENGINES),
            example="{name: nginx:1.27}",
        ),
        Field(
            "static",
            STATIC,
            "Serve files: a folder of this machine, or one of the image. Public endpoints then have `cache` and "
            "`compress` by default.",
            default_text="none",
        ),
        Field("command", COMMAND, "The command that the container runs.", default_text="the image's"),
        Field(
            "user", USER, "The user that the process runs as: uid[:gid] or name[:group].", default_text="the image's"
        ),
        Field("groups", ListOf(GROUP), "Further groups of the process: numbers, or names that the image has."),
        Field(
            "stdin",
            Choice("closed", "open", "tty"),
            "The standard input of the process. open: a pipe on which nothing arrives, so that a shell keeps running. "
            "tty: a terminal, also for the output. With `runtime: containerd`, it is always closed.",
        ),
        Field("resources", RESOURCES, "Limits of one replica."),
        Field(
            "env",
            MapOf(ENV_NAME, ENV_VALUE),
            "Environment variables. A value can refer to a secret, such as `$S:name`, or to another service.\n\n"
            "- `$S:name` is a secret, see `zlayer secret set`. In the user or password of a URL, its special "
            "characters are percent-encoded.\n"
            "- `$E:NAME` is a variable of the node, read at each start: a line `NAME=value` in "
            "/etc/zlayer/workload.env, or a variable that the setting `pass_env` names. That file is read like an "
            "`EnvironmentFile` of systemd, except that `export NAME=value` works too and a backslash outside quotes "
            "stays.\n"
            "- With `expand`, `$R:name` is a secret that zlayer generates, `${URL:service}` is a service's URL, and "
            "`${HOST:service}` its public host.\n"
            "- A database also has `${URL:service:SCHEME}`, and `${URL:service.PART}` for host, port, user, "
            "password and database. That holds for services with a line such as `postgres`, and for database "
            "servers with `like_docker` whose login is in the official image's variables.\n\n"
            "Inside a longer text, write `${S:name}`, `${E:NAME}` and `${R:name}`. A second `$` before a reference "
            "keeps it as text. Values stay as written: `1.10` stays `1.10`. Names contain neither spaces nor =.",
        ),
        Field(
            "files",
            ListOf(FILE),
            "Files that are created in the container, on a tmpfs. They cannot be executed: write `sh FILE`.",
        ),
        Field("network", NETWORK, "The networks of the service, and which nodes may join it."),
        Field(
            "endpoints",
            ListOf(ENDPOINT, convert_value=translate.endpoints),
            "The ports that the proxy serves. Only the deployment's containers reach other ports.",
        ),
        Field(
            "scale",
            SCALE,
            "The number of replicas.",
            default_text="adaptive from 1 to 10; fixed at 1 for singletons and for writable volumes without "
            "per_replica",
        ),
        Field(
            "depends",
            ListOf(DEPENDENCY, convert_value=translate.depends),
            "Conditions of other services that must be met before a replica starts. Its image is pulled in the "
            "meantime. A restart checks them again if no replica of this service is ready.",
        ),
        Field("health", HEALTH, "When a replica is healthy."),
        RELEASE_FIELD,
        Field("init", INIT, "Steps that run before the service's process."),
        Field(
            "restart",
            Choice("always", "on-failure", "no"),
            "After which exits a replica starts again. Unless it is always, exit code 0 completes the replica: the "
            "deploy succeeds, and each condition of `depends` is met. It runs again only in a new replica: after a "
            "change of the service, `zlayer restart`, or a move to another node. no: after a failure, too, it stays "
            "stopped until the next revision. Only for rtype: service.",
        ),
        Field("errors", ERRORS, "What happens after failures."),
        Field("job", JOB, "How runs behave. Only for job and cron."),
        Field(
            "schedule",
            ParsedScalar("a cron line or nickname, e.g. 30 2 * * * or @daily", "write e.g. 30 2 * * *", parse_cron),
            "When the cron runs: minute, hour, day of month, month, weekday, for example `30 2 * * *`. A sixth "
            "field in front means seconds. Also `@hourly`, `@daily`, `@weekly`, `@monthly` and `@yearly`.",
            default_text="none; required for cron, not allowed for others",
        ),
        Field(
            "timezone",
            TIMEZONE,
            "The schedule's time zone, for example `Europe/Berlin`. A `*` in the hour or minute field matches every "
            "hour or minute that passes. Time zones come from the server's system, otherwise from the Python package "
            "tzdata; an unknown one stops only that schedule. Only for cron.",
        ),
        Field(
            "concurrency",
            Choice("forbid", "allow", "replace"),
            "What happens if the previous run has not ended yet. forbid: skip the new run; allow: start it as well; "
            "replace: stop the previous run first. Only for cron.",
        ),
        Field(
            "catch_up",
            Choice("none", "once"),
            "What happens if runs were missed, for example because all servers were down. none: nothing; once: start "
            "one run. A run that is more than a minute late was missed. If the clock is set back by up to three "
            "hours, no run is repeated. Only for cron.",
        ),
        Field("update", UPDATE, "How a new revision replaces the old one."),
        Field("stop", STOP, "How a replica stops."),
        Field(
            "volumes", ListOf(VOLUME), "Volumes, directories of the node and tmpfs that are mounted in the container."
        ),
        Field(
            "backup",
            BACKUP,
            "Backups of the service's data. For a job or cron, they have the files of its volumes.",
            default_text="none; a service with a named volume then gets a warning at each deploy",
        ),
        Field("standby", STANDBY, "A second copy of the service's data on another node.", default_text="none"),
        Field("placement", PLACEMENT, "The nodes on which replicas may run."),
        Field(
            "labels",
            MapOf(LABEL_NAME, SOURCE_TEXT, convert_value=translate.pairs),
            "Labels for your own use. The API and `zlayer get services` show them, and new containers get them as "
            "annotations `zlayer.label.NAME`.",
        ),
        Field("logs", LOGS, "How much output is kept."),
        Field(
            "hostname",
            HOSTNAME,
            "The container's host name, also with a domain, as mail servers need it.",
            default_text="SERVICE-REPLICA, such as web-1",
        ),
        Field(
            "extra_hosts",
            ListOf(EXTRA_HOST),
            'Additional lines of /etc/hosts: "name:ip", or "name:service" to give a service of this file another '
            'name. "name:service.deployment" is a service of another deployment, which needs an endpoint with '
            "`expose: cluster`. These lines take precedence over names of services. In a replica of web, the name web "
            'and the host name lead to that replica itself; `["web:web"]` leads the name web to the load-balanced '
            "address instead, as do an internal https endpoint and `proxy_protocol: out`. Lines that programs add to "
            "the file stay until the container is replaced.",
        ),
        Field(
            "ulimits",
            MapOf(
                ParsedScalar(
                    "a limit's name without RLIMIT_", f"write one of {_ULIMITS.replace('|', ' ')}", pattern=_ULIMITS
                ),
                UlimitShape(),
            ),
            "Resource limits of processes, see setrlimit(2), for example `{nofile: 65536}`.",
        ),
        Field("shm_size", MEMORY, "The size of /dev/shm.", "shm_size_bytes", default_text="64Mi"),
        Field(
            "sysctls",
            MapOf(SYSCTL_NAME, SOURCE_TEXT, convert_value=translate.pairs),
            "Kernel parameters of the container's own namespaces, for example `{net.core.somaxconn: 1024}`.",
        ),
        Field(
            "init_process",
            Flag(),
            "Start the command below a small init process, like `docker run --init`. It reaps the zombies of other "
            "processes, and passes signals on.",
        ),
        Field(
            "keep_files",
            Flag(),
            "Keep the files that a replica writes outside its volumes after a crash or a reboot, as Docker does. "
            "A new replica still starts without them: after a change of the service, `zlayer restart`, `stop`, "
            "a move, or a stop for idleness. They are in no backup. `zlayer ship` writes this field for new projects.",
        ),
        Field(
            "disposable",
            ListOf(FILE_PATH),
            "Files and folders outside of volumes that a deploy may delete; `*` stands for any characters in a name. "
            "With this field, even as `[]`, a revision that would delete other data of a replica is refused, also "
            "with `--yes`; `--delete-files PATH` gives files up for one command. "
            "Caches, logs and temporary files need no entry. A change of the field replaces no replica. "
            "`zlayer ship` writes it for a new app without a Dockerfile.",
            default_text="all, with a warning",
        ),
        Field(
            "like_docker",
            Flag(),
            "Use Docker's defaults; compose files get this field.\n\n"
            "- Ports: the service's name leads to every TCP and UDP port of a replica, over IPv4, and containers "
            "reach the ports of public endpoints without the proxy. Several replicas share these connections, "
            "without retries or draining. While an update leaves no replica that listens, TCP connections wait at the "
            "ports on which the one before has listened.\n"
            "- Names: each replica is also called DEPLOYMENT-SERVICE-NUMBER, and DNS also answers at 127.0.0.11.\n"
            "- Container: setuid programs, file capabilities and ping work, the limit of open files is the node's, "
            "and /.dockerenv and /etc/mtab exist (not with containerd).\n"
            "- Health, without `health.check`: the image's HEALTHCHECK, else the port of the first public HTTP "
            "endpoint, else the running process. With a tcp endpoint, or if the replica before has listened, the "
            "process has 60 s to listen on any port. "
            "While no replica is healthy, the running ones get the requests; by default, none is restarted for "
            "being unhealthy.\n"
            "- Defaults: one replica, and `update.strategy: recreate` without a public HTTP endpoint. `stop` and "
            "`down` stop the service's dependents first.",
        ),
        Field("no_new_privileges", Flag(), "With `like_docker`: setuid programs and file capabilities give nothing."),
        Field("read_only", Flag(), "Mount the root file system read-only."),
        Field("capabilities", CAPABILITIES, "Changes to the default set of Linux capabilities."),
        Field("devices", ListOf(DEVICE), "Devices of the node that the container may use."),
        Field(
            "privileged",
            Flag(),
            "Run the container with all privileges of the node. The node must allow it: setting `allow_privileged`.",
        ),
        *DATABASE_FIELDS,
    ),
    hints=hints.SERVICE,
    omit=_omit_from_service,
)


class _DeploymentTable(Table):
    """Writes generated secrets as `$R:`, so that the file also works in a cluster that does not have them."""

    def write(self, value: object) -> object:
        assert isinstance(value, Deployment)  # noqa: S101  # the record type of this table
        written = cast(dict[str, Any], super().write(value))
        if not value.generated:
            services = written.pop("services")
            expand = {"expand": False} if _has_literal_reference(value) else {}
            return {**written, **expand, "services": services}
        restore = partial(restore_references, deployment=value.name, generated=frozenset(value.generated))
        for service in written["services"].values():
            service["env"] = {name: restore(text, is_variable=True) for name, text in service["env"].items()}
            for file in (file for file in service["files"] if "content" in file):
                file["content"] = restore(file["content"], is_variable=False)
        services = written.pop("services")
        return {**written, "expand": True, "services": services}


def _has_literal_reference(deployment: Deployment) -> bool:
    """Return whether a text would be replaced in a file that does not mention `expand`."""
    services = deployment.services
    return any(
        has_evident_reference(text, services, is_variable=is_variable)
        for service in services.values()
        for text, is_variable in list_expandable(service)
    )


DEPLOYMENT = _DeploymentTable(
    Deployment,
    "Deployment",
    "A deployment file: one deployment with its services.",
    (
        Field("version", Choice("v1"), "The version of the file format.", required=True, example="v1"),
        Field(
            "deployment",
            DEPLOYMENT_NAME,
            "The deployment's name, unique in the cluster. Names that differ only in case are the same.",
            "name",
            required=True,
            example="my-shop",
        ),
        Field(
            "services",
            MapOf(SERVICE_NAME, SERVICE),
            "The services by name. The containers of a deployment reach each other by these names.",
        ),
        COMPOSE_FIELD,
        ENVIRONMENTS_FIELD,
        EXPAND_FIELD,
    ),
    hints=hints.DEPLOYMENT,
)
