"""Declares the fields of how a service runs: scale, health, dependencies, init steps, errors, jobs, updates, stop."""

from typing import cast

import msgspec

from zlayer.config import HealthLimits
from zlayer.model.deployment import (
    AdaptiveScale,
    BackupKeep,
    BackupPolicy,
    Canary,
    CommandCheck,
    ContinuousPolicy,
    Dependency,
    ErrorPolicy,
    FixedScale,
    Health,
    HttpCheck,
    Init,
    InitStep,
    Job,
    ManualScale,
    Monitors,
    OnInitFailure,
    OnPanic,
    PerNodeScale,
    ProofPolicy,
    RunCommand,
    StandbyPolicy,
    Stop,
    Targets,
    TcpCheck,
    Update,
    WaitHttp,
    WaitTcp,
)
from zlayer.spec import hints, translate
from zlayer.spec.document import Mapping, Node
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.scalar_shapes import (
    BACKUP_SCHEDULE,
    ENTRY_NAME,
    MONITOR_AGENT,
    MONITOR_PATH,
    PORT,
    SIGNAL,
    STATUS,
    TARGET_HOST,
    TEXT,
    URL,
    CommandLine,
    duration,
    percent,
)
from zlayer.spec.shapes import INVALID, Choice, Flag, Integer, ListOf, OrNull, Ratio, Schema, Shape
from zlayer.spec.tables import Draft, Field, Table, Variant

_MAX_REPLICAS = 10_000
_FIRST_PROBE_MS = HealthLimits().first_probe_s * 1000


# -- scale -----------------------------------------------------------------------------------------------------------

TARGETS = Table(
    Targets,
    "Scale targets",
    "The load per replica that the autoscaler aims at. Without any target, the number of replicas does not change. "
    "A steep rise of `rps` or `concurrency` adds all the replicas that it needs within a few seconds. Otherwise the "
    "load is averaged over half a minute: scaling up starts when 10 % more replicas are needed than run, and at most "
    "doubles their number at a time; it doubles if they use all the CPU time that they may use. Scaling down happens "
    "after the need was 10 % lower for a whole `cooldown`, to the highest number that was needed in that time, and not "
    "while a replica has no measurement. If the load comes in waves, the highest need of the last 5 minutes is kept.",
    (
        Field("cpu", percent(), "Percent of the replica's CPU limit, which `resources.cpu` sets.", "cpu_percent"),
        Field(
            "memory",
            percent(),
            "Percent of the replica's memory limit, or of the node's memory if there is no limit. It adds one replica "
            "at a time. If that does not lower the memory of each replica, the new one is removed, and memory is "
            "ignored until it has grown by another 10 %.",
            "memory_percent",
        ),
        Field(
            "rps",
            Integer(1, 10_000_000),
            "Requests per second and replica. For tcp and udp endpoints, connections and sessions count.",
        ),
        Field(
            "concurrency",
            Integer(1, 1_000_000),
            "Open requests and streams per replica, including requests that wait in the proxy. For tcp and udp "
            "endpoints, open connections and sessions count. With min 0, a replica that has just started gets this "
            "many of the waiting requests at a time, instead of 10.",
        ),
    ),
)

MONITORS = Table(
    Monitors,
    "Monitors",
    "GET and HEAD requests of uptime monitors. They neither wake a sleeping service nor keep it awake; "
    "while it sleeps, the proxy answers them with status 200.",
    (
        Field(
            "agents", ListOf(MONITOR_AGENT), "Parts of their User-Agent header, in any case, for example `UptimeRobot`."
        ),
        Field(
            "paths", ListOf(MONITOR_PATH), "The exact paths that they request, without a query, for example `/healthz`."
        ),
    ),
)

SCALE = Variant(
    "mode",
    {
        "adaptive": Table(
            AdaptiveScale,
            "Adaptive scale",
            "The autoscaler keeps the number of replicas between min and max, by the targets. `zlayer scale` to 0 and "
            "`zlayer stop` apply until `zlayer start`, another number or the next deploy; requests do not start such "
            "a service. A deploy keeps any other number between min and max.",
            (
                Field(
                    "min",
                    Integer(0, _MAX_REPLICAS),
                    "The minimum number of replicas. 0: the service sleeps when it gets no requests.",
                ),
                Field("max", Integer(1, _MAX_REPLICAS), "The maximum number of replicas."),
                Field(
                    "cooldown",
                    duration(or_zero=True),
                    "How long the load must be low before replicas are removed.",
                    "cooldown_s",
                ),
                Field("targets", TARGETS, "The load to aim at."),
                Field(
                    "idle",
                    duration(),
                    "With min 0: how long there must be no requests before the service sleeps. Its processes are then "
                    "paused until the next request. A TCP connection, `zlayer exec`, `port-forward` and `thaw` wake "
                    "it, too; an open connection keeps it awake until `timeouts.idle`. A udp endpoint needs min 1, "
                    "because datagrams cannot wait. A deploy starts one replica and checks it. No service falls "
                    "asleep while `zlayer node ls` shows a proxy as `behind`, because that proxy could not wake it.",
                    "idle_s",
                    default_text="5m when min is 0",
                ),
                Field(
                    "stop_after",
                    duration(or_zero=True),
                    "With min 0: how long the service sleeps before its container is stopped; 0s: it is stopped "
                    "without being paused. The next request starts it again and waits until it is ready.",
                    "stop_after_s",
                    default_text="1h when min is 0",
                ),
                Field("monitors", MONITORS, "With min 0: requests that do not count."),
            ),
            hints=hints.ADAPTIVE,
        ),
        "fixed": Table(
            FixedScale,
            "Fixed scale",
            "A fixed number of replicas. `zlayer scale` changes it until the next deploy.",
            (Field("replicas", Integer(0, _MAX_REPLICAS), "The number of replicas.", required=True, example="1"),),
        ),
        "manual": Table(ManualScale, "Manual scale", "The number that `zlayer scale` sets, 0 at first.", ()),
        "per_node": Table(
            PerNodeScale,
            "Scale per node",
            "One replica on each node that `placement` allows, also on nodes that join later.",
            (),
        ),
    },
    "The number of replicas.",
    default="adaptive",
    convert_value=translate.fixed,
)

# -- health ----------------------------------------------------------------------------------------------------------

CHECK = Variant(
    "type",
    {
        "tcp": Table(
            TcpCheck,
            "TCP check",
            "Healthy if a connection can be opened.",
            (
                Field(
                    "port",
                    PORT,
                    "The port of the container.",
                    default_text="the port of the first endpoint that is not udp",
                ),
            ),
        ),
        "http": Table(
            HttpCheck,
            "HTTP check",
            "Healthy if a GET request gets the expected status.",
            (
                Field(
                    "url",
                    URL,
                    "The URL to request. Its host is replaced by the container's address. With https, the "
                    "certificate is not verified.",
                    required=True,
                    example="http://localhost:8080/",
                ),
                Field("expect_status", STATUS, "The status that means healthy."),
            ),
            hints=hints.HTTP_CHECK,
        ),
        "command": Table(
            CommandCheck,
            "Command check",
            "Healthy if the command exits with 0.",
            (
                Field(
                    "command",
                    CommandLine(),
                    "The command to run in the container.",
                    "argv",
                    required=True,
                    example="[pg_isready]",
                ),
            ),
        ),
    },
    "How the health of a replica is checked.",
)


class _HealthTable(Table):
    """Distinguishes a written `on_unhealthy: eject` from the default, which restarts a replica after a while."""

    def make(self, values: dict[str, object]) -> msgspec.Struct:
        written = {name: value for name, value in values.items() if value is not None}
        is_default = "on_unhealthy" not in written
        return super().make({**written, "restarts_late": is_default} if "check" in written else written)


def _omit_from_health(record: msgspec.Struct, field: Field) -> bool:
    return field.name == "on_unhealthy" and isinstance(record, Health) and bool(record.restarts_late)


HEALTH = _HealthTable(
    Health,
    "Health",
    f"When a replica is healthy. Until the first success, the time between probes is {_FIRST_PROBE_MS:g} ms at first "
    "and doubles up to `interval`. While the port is closed, it is at most 50 ms or a tenth of the replica's age.",
    (
        Field(
            "start_grace",
            duration(or_zero=True),
            "How long after its start a replica's failures do not count.",
            "start_grace_s",
        ),
        Field("interval", duration(), "The time between two probes.", "interval_s"),
        Field("timeout", duration(), "How long one probe may take.", "timeout_s"),
        Field("retries", Integer(1, 1000), "How many failures in a row make a replica unhealthy."),
        Field(
            "check",
            CHECK,
            "How the health is checked.",
            default_text="tcp on the first endpoint that is not udp; without one, healthy while the process runs",
        ),
        Field(
            "image_check",
            Flag(),
            "With `like_docker` and without `check`: use the image's HEALTHCHECK. Its times and retries, or else "
            "Docker's, replace those fields here that have their defaults.",
        ),
        Field(
            "first_request",
            Flag(),
            "A replica is healthy only after it has also answered a real GET request.\n\n"
            "Servers such as gunicorn open their port before they load the app, and a check such as `curl "
            "localhost` passes although no visitor reaches the server. So after each start of a container, the node "
            "requests the path and host of the first public HTTP endpoint, or else the checked port. It follows "
            "redirects within the endpoint; a loop counts as a 5xx. It repeats the request until one of these cases "
            "applies:\n\n"
            "- A status below 500 passes; `deploy` warns of a 403 or 404 if the previous revision answered below "
            "400. The handshake of a WebSocket server passes too, and that of HTTP/2 or TLS with `upstream: h2c` or "
            "`tls: passthrough`.\n"
            "- The replica gets no traffic while it closes the connection, sends nothing of an announced body, or "
            "is silent for 60 s (or a longer `timeouts.request`).\n"
            "- Nor does it get traffic while it does worse than a serving replica: 400 against a status below 400, "
            "or 5xx against one below 500.\n"
            "- If no replica does better, one with a 5xx becomes ready, because other pages may work, and `deploy` "
            "warns. For 502, 503 and 504, the node first waits 30 s (`start_grace` + `interval` * `retries`). If "
            "the previous revision did better, but had stopped for its volume or was asleep, `deploy` exits with 1 "
            "and rolls nothing back.\n"
            "- In a first deploy, the database may not exist yet. So a public endpoint's 5xx gets three times as "
            "long, at most half of `update.healthy_deadline`. Then the replica serves, but `deploy` exits with 1, "
            "also for later revisions with a 5xx. A 501, or a 503 with Retry-After, only gives a warning.\n\n"
            "While the last answer is an error other than 501, the node asks again at each `interval`. If that "
            "answer has failed a deploy, `deploy` of the same file, `ship` and `rollout status` exit with 1 until "
            "the app recovers. `update.min_healthy_time` describes the second request.\n\n"
            "With `like_docker`, a public service must also answer after a deploy of the servers "
            "[behind it](updates.md#behind-your-own-nginx).",
            default_text="`true` without `check`, or with a command and a public endpoint; else `false`",
        ),
        Field(
            "on_unhealthy",
            OrNull(Choice("eject", "restart")),
            "eject: send the replica no requests until it is healthy again, and never restart it; restart: restart "
            "it at once.\n\n"
            "By default or with null, the replica is ejected, and restarted if it was healthy and stays unhealthy "
            "for 5 minutes. That time doubles, up to an hour, while the replica keeps failing within an hour of its "
            "start. The default has these exceptions:\n\n"
            "- A service with a writable volume and no HTTP endpoint is not restarted: a database may be "
            "recovering.\n"
            "- A replica whose check times out, or gets status 503 with Retry-After, keeps its requests while no "
            "replica is healthy.\n"
            "- Such a 503, or a running `zlayer exec`, postpones the restart by up to 6 hours.\n\n"
            "With any value, a replica whose check only times out while it answers other requests slowly counts as "
            "overloaded. It is not restarted, and gets requests while no replica is healthy.",
            default_text="eject, and restart after 5 minutes",
        ),
    ),
    omit=_omit_from_health,
    hints=hints.HEALTH,
    convert_value=translate.health,
)

# -- depends and init ------------------------------------------------------------------------------------------------

_ON_FAILURE = Choice("fail", "warn", "continue")

DEPENDENCY = Table(
    Dependency,
    "Dependency",
    "A condition of another service of this file that must be met before this service starts.",
    (
        Field("service", TEXT, "The other service.", required=True),
        Field(
            "condition",
            Choice("started", "healthy", "ready", "completed"),
            "started: its process runs; healthy: its health check passes; ready: it gets requests from the proxy; "
            "completed: it exited with 0. One replica of the current revision is enough, even if it sleeps.",
        ),
        Field(
            "timeout",
            duration(),
            "How long to wait, counted from the moment when the other service may start. `update.healthy_deadline` "
            "starts after the wait.",
            "timeout_s",
        ),
        Field(
            "on_timeout",
            _ON_FAILURE,
            "What happens after the timeout, or immediately if the other service was stopped manually. fail: roll the "
            "revision back, immediately if the other service cannot start; warn, continue: start this service anyway. "
            "A frozen service counts as stopped.",
        ),
    ),
    convert_value=translate.dependency,
)

ACTIONS = {
    "init.wait_tcp": Table(
        WaitTcp,
        "init.wait_tcp",
        "Wait until a TCP connection can be opened.",
        (
            Field(
                "host",
                TARGET_HOST,
                "The host to connect to, from the service's own network.",
                required=True,
                example="db",
            ),
            Field("port", PORT, "The port to connect to.", required=True, example="5432"),
        ),
    ),
    "init.wait_http": Table(
        WaitHttp,
        "init.wait_http",
        "Wait until a GET request succeeds.",
        (
            Field(
                "url",
                URL,
                "The URL to request, from the service's own network. With https, services of the cluster may show any "
                "certificate; others need one that the machine trusts.",
                required=True,
                example="http://api:8080/",
            ),
            Field("expect_status", STATUS, "The status to wait for.", default_text="any 2xx"),
        ),
    ),
    "init.run": Table(
        RunCommand,
        "init.run",
        "Run a command in the service's image, with its environment and volumes. Files that it writes "
        "outside of volumes are discarded. The command runs for each replica at each start; use a job "
        "for a migration that must run once.",
        (Field("command", CommandLine(), "The command to run.", "argv", required=True, example="[./prepare.sh]"),),
    ),
}
for _action in ACTIONS.values():
    _action.hints["timeout"] = "write it beside with, as the step's own timeout: actions have none"


class _WithShape(Shape):
    """The parameters of an init step. StepTable reads them, because they depend on `uses`."""

    allowed = "a map with the action's parameters"
    fix = "write its keys on the lines below, indented, as KEY: VALUE"
    empty_form = "{}"

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        del at
        return node if isinstance(node, Mapping) else self.refuse(node, path, report)

    def schema(self) -> Schema:
        return {"type": "object"}

    def write(self, value: object) -> object:
        return ACTIONS[_action_name(value)].write(value)


class StepTable(Table):
    """An init step. The action that `uses` names determines the table for `with`."""

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        draft = super().read(node, path, report, at)
        if isinstance(draft, Draft) and isinstance(node, Mapping):
            uses, parameters = draft.get("uses"), draft.values.get("with", Mapping(at))
            draft.values["with"] = INVALID
            if isinstance(uses, str) and isinstance(parameters, Mapping):
                key = draft.key_index("with")
                draft.values["with"] = ACTIONS[uses].read(parameters, (*path, "with"), report, key)
        return draft

    def make(self, values: dict[str, object]) -> msgspec.Struct:
        return super().make({name: value for name, value in values.items() if name != "uses"})

    def write(self, value: object) -> object:
        step = cast(InitStep, value)
        fields = {field.name: field for field in self.fields}
        written: dict[str, object] = {
            "id": step.id,
            "uses": _action_name(step.action),
            "with": fields["with"].shape.write(step.action),
        }
        for name in ("retry", "timeout", "on_failure"):
            written[name] = fields[name].shape.write(getattr(step, fields[name].target))
        return written

    def schema(self) -> Schema:
        cases = [
            {"if": {"properties": {"uses": {"const": name}}}, "then": {"properties": {"with": table.schema()}}}
            for name, table in ACTIONS.items()
        ]
        return {**super().schema(), "allOf": cases}


def _action_name(action: object) -> str:
    return next(name for name, table in ACTIONS.items() if isinstance(action, table.record))


STEP = StepTable(
    InitStep,
    "Init step",
    "One step that runs before the service's process, in its network and with its environment.",
    (
        Field("id", ENTRY_NAME, "The step's name, unique in the service.", required=True, example="prepare"),
        Field("uses", Choice(*ACTIONS), "The action to run.", required=True, example="init.run"),
        Field("with", _WithShape(), "The parameters of the action, see below.", "action", default_text="none"),
        Field("retry", Integer(0, 1000), "How many times the step is repeated after a failure."),
        Field("timeout", duration(), "How long the step may take. Actions that wait try again every 2s.", "timeout_s"),
        Field(
            "on_failure",
            _ON_FAILURE,
            "What happens if the step fails. fail: the start fails; warn, continue: go on with the next step.",
        ),
    ),
)

INIT = Table(
    Init,
    "Init",
    "Steps that run before the service's process.",
    (Field("steps", ListOf(STEP), "The steps, in the order in which they run."),),
)
INIT.fix = "remove the key; `init_process: true` gives it an init process, `init: {steps: […]}` runs steps before it"

# -- errors, jobs, updates, stop -------------------------------------------------------------------------------------

ERRORS = Table(
    ErrorPolicy,
    "Errors",
    "What happens after failures.",
    (
        Field(
            "on_init_failure",
            Table(
                OnInitFailure,
                "On init failure",
                "What happens if an init step has failed, after all of its retries.",
                (
                    Field(
                        "action",
                        Choice("fail", "restart", "backoff"),
                        "fail: do not start until the service is deployed or restarted; restart, backoff: run all "
                        "steps again, after 1s at first, then after doubling delays up to 60s.",
                    ),
                ),
            ),
            "What happens if an init step has failed, after all of its retries.",
        ),
        Field(
            "on_panic",
            Table(
                OnPanic,
                "On panic",
                "What happens if the process exits. A replica that `shutdown` left stopped still starts after a "
                "reboot. An isolated container has no volumes and no network, and is removed with the next crash, "
                "restart, update or reboot.",
                (
                    Field(
                        "action",
                        Choice("restart", "shutdown", "isolate"),
                        "restart: start it again at once, or after 1s if it ran for less than that; then after "
                        "2s and doubling delays up to 60s; 5 minutes of running reset the delay. "
                        "shutdown: leave it stopped until the service is "
                        "deployed or restarted. isolate: start it again, and keep the container that exited last "
                        "for `zlayer cp --isolated`.",
                    ),
                    Field(
                        "max_restarts",
                        Integer(1, 1_000_000),
                        "After this many restarts, a replica that exits stays stopped, as with `shutdown`. It is "
                        "`restart: on-failure:N` of a compose file.",
                        default_text="no limit",
                    ),
                ),
            ),
            "What happens if the process exits.",
        ),
    ),
)

JOB = Table(
    Job,
    "Job",
    "How the runs of a job or cron behave. `timeout` limits a run with all its retries. With `parallelism`, each "
    "container has its own retries, and the run succeeds if all do. If the image cannot be pulled, the node keeps "
    "trying for about five minutes, which does not use up a retry.",
    (
        Field("retries", Integer(0, 1000), "How many times a failed run is repeated."),
        Field("timeout", duration(), "How long one run may take.", "timeout_s", default_text="none"),
        Field("parallelism", Integer(1, _MAX_REPLICAS), "The number of containers of one run."),
        Field(
            "keep",
            Integer(0, 10_000),
            "The number of ended runs that are kept. Unless it is 0, the last failed run is kept for a week, too.",
        ),
        Field(
            "on_deploy",
            Choice("run", "register"),
            "run: a deploy starts a run; register: a deploy only makes the job known.",
        ),
    ),
)

CANARY = Table(
    Canary,
    "Canary",
    "The new revision gets a part of the requests first. As many new replicas as max_parallel allows start beside the "
    "old ones. The canary fails if one of them exits, if the proxy stops using it, if clearly more of its requests "
    "get an error or no response than those of the old replicas, or if a limit below is exceeded. "
    "There is no canary on a first deploy, a roll-back or a restart without changes. If each replica has its own data "
    "(`per_replica` volumes or a VOLUME of the image), the canary takes over the data of the replica that it "
    "replaces; a single replica is then replaced without a canary.",
    (
        Field("weight", percent(1, 99), "The share of requests that the new revision gets.", "weight_percent"),
        Field(
            "hold",
            duration(),
            "How long the canary lasts, counted from the moment when the new replicas get requests.",
            "hold_s",
        ),
        Field(
            "max_error_ratio",
            Ratio(0, 1),
            "The maximum share of requests that may get a status of 5xx, for example `0.01`. It is judged after 50 "
            "requests, or after `min_requests` if that is set.",
            default_text="compared with the old replicas",
        ),
        Field(
            "max_p99_ratio",
            Ratio(1, 1_000_000, above=True),
            "The maximum p99 latency relative to the old revision, for example `1.5`. The time to the first byte is "
            "compared at the end of `hold`. With fewer than 100 requests on either side, the canary waits as for "
            "`min_requests`.",
            default_text="not checked",
        ),
        Field(
            "min_requests",
            Integer(1, 1_000_000_000),
            "The minimum number of requests. With fewer, the canary waits for `zlayer rollout promote` or `zlayer "
            "rollout undo`.",
            default_text="none",
        ),
    ),
)

UPDATE = Table(
    Update,
    "Update",
    "How a new revision replaces the old one: start new replicas, wait until they are healthy, send requests to them, "
    "drain the old ones. This happens if the container, the health check or a container port changes, so that a "
    "mistake there can be rolled back. Other changes (scale, resources, stop, routing, labels) are applied to the "
    "running replicas. Each replica is reached by the port, protocol and TLS of its own revision.",
    (
        Field(
            "strategy",
            Choice("rolling", "recreate"),
            "rolling: replace a few replicas at a time. recreate: stop all old replicas before a new one starts, "
            "but only after the new image was pulled and everything that could prevent the start was checked.",
            default_text="rolling; recreate for singletons and for writable volumes without per_replica",
        ),
        Field("max_parallel", Integer(1, _MAX_REPLICAS), "The number of replicas that are replaced at the same time."),
        Field(
            "min_healthy_time",
            duration(or_zero=True),
            "How long a new replica must be healthy before the next old one is replaced. Without a health check, or "
            "with `health.first_request`, the deploy waits this long as well.\n\n"
            "After this time, the node repeats the request of `health.first_request`, and the old replica stops "
            "only after the answer. If this second request fails, or takes longer than `health.timeout`, the new "
            "replica gets no more traffic until it answers again.\n\n"
            "Without an old replica, as in a first deploy or with a named volume, the new one serves from its first "
            "answer on. `deploy` then exits with 1 if the replica has exited by the second request, or if a public "
            "endpoint answers with a 5xx, closes the connection, or is silent for 60 s (or `timeouts.request`). If "
            "`--timeout` ends the wait, `deploy` exits with 124 when that request has been open for "
            "`health.timeout`, and else with 0.",
            "min_healthy_time_s",
        ),
        Field(
            "healthy_deadline", duration(), "How long a new replica may take to become healthy.", "healthy_deadline_s"
        ),
        Field(
            "auto_rollback",
            Flag(),
            "Roll back a revision that does not become healthy. That happens at once if waiting cannot help: for an "
            "image that does not exist, a limit, sysctl, device or capability that the node cannot provide, or more "
            "CPU or memory than any node has. It happens after three crashes in a row of a new replica if all other "
            "services are ready, and never while a program with a writable volume runs, unless its versions share "
            "all volumes in each update.",
        ),
        Field(
            "canary",
            CANARY,
            "Send a part of the requests to the new revision first, if replicas of an earlier revision run. Only "
            "with rolling.",
            default_text="none",
        ),
        Field(
            "backup",
            Flag(),
            "[Back up](migrations.md#a-backup-before-each-update) this service's volumes and all databases of the "
            "deployment before a deploy or restart changes its image. If that fails, nothing is deployed. A restart "
            "that takes a new image then also runs `release`.",
        ),
    ),
)

STOP = Table(
    Stop,
    "Stop",
    "How a replica stops: open requests finish, then the process gets the signal, and SIGKILL if it does not exit.",
    (
        Field("signal", SIGNAL, "The signal that asks the process to exit.", default_text="the image's, else SIGTERM"),
        Field(
            "grace",
            duration(or_zero=True),
            "The time between the signal and SIGKILL. The proxy closes event streams 10 s before its end.",
            "grace_s",
        ),
        Field(
            "drain",
            duration(or_zero=True),
            "How long open requests may take to finish before the signal is sent. With recreate, no other replica "
            "can take over, so new requests are still served during this time, and connections of tcp and udp "
            "endpoints are not waited for.",
            "drain_s",
        ),
    ),
    hints=hints.STOP,
)

CONTINUOUS = Table(
    ContinuousPolicy,
    "Backup continuous",
    "PostgreSQL's write-ahead log (WAL) is uploaded to each target, beside the dumps. `{}` is enough, and restarts "
    "nothing. It needs PostgreSQL 13 or newer on one named volume, without tablespaces and `wal_level=minimal`. A "
    "replication slot `zlayer_backup_TARGET` keeps the WAL that a target lacks, within the limits for slots; after "
    "those, there is a gap until a new history has its base. No history starts with less than 96 MiB of free disk. "
    "A base is a copy of the server's files. One is made for each new history, each week (each `keep` if that is "
    "shorter, at most daily), and when the WAL since the last one exceeds both the database and 1 GiB. Changes that "
    "have waited for 5 minutes, or for twice `every`, are a problem, and so is a gap for a day. Before a replica "
    "stops or sleeps, its changes are uploaded for at most 20 s; for 5 s if the last upload has failed.",
    (
        Field(
            "keep",
            duration(unit="d"),
            "For how long changes are kept, with the last base before them. The newest history with a base never "
            "expires.",
            "keep_s",
        ),
        Field(
            "every",
            duration(),
            "How often changes are uploaded, from 10s to 1h; earlier if they exceed 256 MiB or an eighth of the free "
            "disk. An unchanged database sends nothing.",
            "every_s",
        ),
    ),
)

BACKUP = Table(
    BackupPolicy,
    "Backup",
    "Backups of the service's data, at a target of `zlayer backup target add`. `{}` is enough. The service keeps "
    "running, and a change of these fields restarts nothing.",
    (
        Field(
            "schedule",
            BACKUP_SCHEDULE,
            "never, hourly, daily, weekly, or a cron line in UTC. daily: between 01:00 and 05:00 UTC, at a minute that "
            "depends on the service's name.",
        ),
        Field(
            "keep",
            Table(
                BackupKeep,
                "Backup keep",
                "How many backups are kept, besides all of the last 24 hours. The newest one is always kept.",
                (
                    Field("daily", Integer(0, 10_000), "One for each of the last days."),
                    Field("weekly", Integer(0, 10_000), "One for each of the last weeks."),
                    Field("monthly", Integer(0, 10_000), "One for each of the last months."),
                ),
            ),
            "How many backups are kept.",
        ),
        Field(
            "to",
            ListOf(ENTRY_NAME),
            "The names of the targets.",
            default_text="the first target, and those added with `--all`",
        ),
        Field(
            "method",
            Choice("auto", "postgres", "mysql", "mongodb", "redis", "files"),
            "auto: found by the service's files and image. postgres, mysql, mongodb: a dump by the server's own "
            "tool. files: a copy of the volumes; for the last changes, the replicas are paused and requests wait. "
            "redis: the same, after the server has written its data.\n\n"
            "The tools log in by the variables of the official images, also in their `_FILE` form; for Redis also "
            "by `--requirepass`.\n\n"
            "`auto` copies the files if no dump can be made, as with a random root password, or if the dump has "
            "failed its restore test. It also copies them for MongoDB with `--replSet`, MariaDB with "
            "system-versioned tables, and PostgreSQL with TimescaleDB or Citus. It tries a dump again after the "
            "service has changed, or after `zlayer restart`.",
        ),
        Field(
            "proof",
            Table(
                ProofPolicy,
                "Backup proof",
                "The newest backup is restored, and the service is started on this copy, without a network. A change "
                "of the image, command, variables, secrets, volumes or health check counts as a change of the "
                "service. PostgreSQL's indexes and tables must be sound. The backup's description, index and folders "
                "are read from the target with an empty cache, as on a new machine. If the test fails and the backup "
                "is older than the service's last change, a new one is made and tested.",
                (
                    Field(
                        "every",
                        Choice("backup", "weekly", "never"),
                        "backup: after each backup; weekly: after the first one in a week. Both: also after a change "
                        "of the service.",
                    ),
                    Field(
                        "query",
                        TEXT,
                        "SQL that must return true in a restored dump, for example `select count(*) > 0 from "
                        "orders`; for MongoDB, an expression for mongosh.",
                        default_text="none",
                    ),
                ),
            ),
            "How backups are tested.",
        ),
        Field("continuous", CONTINUOUS, "Also upload PostgreSQL's changes as they happen.", default_text="none"),
    ),
)

STANDBY = Table(
    StandbyPolicy,
    "Standby",
    "A second copy of the service's data on another node. `{}` is for PostgreSQL: a second server streams all changes "
    "and takes over when the node of the first one is lost. A change of these fields restarts nothing. `{}` needs "
    "PostgreSQL 13 or newer, one named volume, and a tcp endpoint for the database's port. The service becomes a "
    "singleton. zlayer creates the role `zlayer_standby`, which can only replicate, and adds a line for it to "
    "pg_hba.conf. [Failover](failover.md) has the guarantees and limits.",
    (
        Field(
            "every",
            duration(),
            "For other data: copy the files of the volumes this often, such as 15m. Such a copy does not take over "
            "automatically.",
            "every_s",
            default_text="none; PostgreSQL streams its changes",
        ),
        Field(
            "synchronous",
            Flag(),
            "For PostgreSQL: each commit waits until the standby has it on disk, so a failover loses none. With "
            "`false`, commits are faster, but a failover can lose those of 100 s, and takes 2 minutes instead of 20 s.",
            default_text="`true` for PostgreSQL",
        ),
    ),
    omit=lambda standby, field: field.name == "synchronous" and getattr(standby, "every_s", None) is not None,
)
