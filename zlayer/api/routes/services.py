"""Routes for the services of a deployment: list, read, scale, restart, pause, freeze, logs, exec."""

import ipaddress
import re
import time
from collections.abc import Mapping
from typing import Annotated, Any

import msgspec
from litestar import Controller, Request, Response, delete, get, post, put
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps, Limits, ServerDeps, container_ref
from zlayer.api.given_up_files import DeleteFiles, read_given_up
from zlayer.api.preconditions import if_match
from zlayer.api.problems import problems
from zlayer.api.routes.image_digests import resolve_current_images
from zlayer.api.routes.losses import check_restart
from zlayer.api.routes.major_upgrades import choose_restart_images
from zlayer.api.streams.logs import LogQuery, check_lines, log_text
from zlayer.api.streams.responses import LiveResponse, OpenStreams, while_connected
from zlayer.api.updates import NoBackup, restart_services
from zlayer.config import ApiLimits
from zlayer.control import describe_replica
from zlayer.errors import ConflictError, InvalidError, NotFoundError, NotServedError, UnreachableError
from zlayer.link.work import RunCommand
from zlayer.model.api import (
    ExecRequest,
    ExecResponse,
    MaintenanceRequest,
    PauseRequest,
    ReplicaRequest,
    ReplicaView,
    ScaleRequest,
    ServiceDetails,
    ServiceSummary,
    SessionRequest,
)
from zlayer.model.edge.cache import PurgeRequest, PurgeView
from zlayer.model.edge.http_rules import Maintenance
from zlayer.model.jobs import has_runs
from zlayer.model.past_logs import MAX_SEARCH_CHARS
from zlayer.model.plan import ServiceVariables
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.node.runtime import ExecResult
from zlayer.spec import describe_variables

Caller = Request[Any, Any, Any]


class ServiceRoutes(Controller):
    """`/api/v1/deployments/{deployment}/services`."""

    path = "/api/v1/deployments/{deployment:str}/services"
    tags = ["Services"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "operator", "scope": "deployment"}  # noqa: RUF012

    @get(responses=problems(404), opt={"role": "reader", "scope": "deployment"})
    async def list_services(self, deployment: FromPath[str], deps: Deps) -> list[ServiceSummary]:
        """List the services of a deployment by name."""
        return [_service_summary(service) for service in deps.deployments.services(deployment)]

    @get("/{service:str}", responses=problems(404), opt={"role": "reader", "scope": "deployment"})
    async def get_service(self, deployment: FromPath[str], service: FromPath[str], deps: Deps) -> ServiceDetails:
        """Read one service with its endpoints and replicas."""
        return deps.deployments.service(deployment, service)

    @get("/{service:str}/variables", responses=problems(404), opt={"role": "reader", "scope": "deployment"})
    async def get_variables(self, deployment: FromPath[str], service: FromPath[str], deps: Deps) -> ServiceVariables:
        """Read the environment variables of a service, without passwords, and the names of its secrets."""
        deps.deployments.service(deployment, service)  # 404 with the names of the services
        return describe_variables(deps.deployments.record(deployment).spec.services[service])

    @post("/{service:str}/scale", status_code=200, responses=problems(400, 404, 409, 412, 413, 415))
    async def scale_service(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        data: JSONBody[ScaleRequest],
        deps: Deps,
        request: Caller,
        delete_files: DeleteFiles = None,
        checks_all: FromQuery[bool] = False,
    ) -> ServiceDetails:
        """Set the number of replicas. For a service with a fixed scale, this lasts until the next deploy.

        409 for more than 0 while a volume of the service lacks its data. 409 `files-not-kept` for 0 if the replicas
        have data outside of volumes; with `checks_all`, also if those of the deployment's other services have.
        """
        revision, warnings = if_match(request), tuple[str, ...]()
        if data.replicas == 0:
            spec = deps.deployments.record(deployment).spec
            checked = [one.name for one in spec.services.values() if not has_runs(one)] if checks_all else [service]
            warnings = await check_restart(deps, spec, checked, {}, read_given_up(delete_files), is_stop=True)
        elif waits_for_data(deps.deployments.service(deployment, service).scale):
            await deps.data.restores.missing.update(deployment)  # its files may have been copied by hand
        await deps.admission.scale(deployment, service, data.replicas, data.reason, if_revision=revision)
        details = deps.deployments.service(deployment, service)
        fields = {"service": service, "replicas": data.replicas, "revision": details.revision}
        log_write(request, "scale", details.deployment, **fields)
        return msgspec.structs.replace(details, warnings=warnings)

    @post("/{service:str}/start", status_code=200, responses=problems(400, 404, 409))
    async def start_service(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        deps: Deps,
        request: Caller,
        accepts_losses: FromQuery[bool] = False,
    ) -> ServiceDetails:
        """Start a stopped service with its former number of replicas. A service that has replicas is not changed.

        Data that the service's volumes lack is given up, and named in `warnings`. If a backup or a copy has that data,
        the answer is 409 `loss-not-confirmed`, unless `accepts_losses` is set. The same holds for files that a
        recovery has found in place of that data; they stay.
        """
        warnings: tuple[str, ...] = ()
        if (plans := deps.data.recovery_plans) is not None:
            warnings = await plans.check_start(deployment, service, accepts_losses=accepts_losses)
        await deps.admission.start(deployment, service)
        details = deps.deployments.service(deployment, service)
        log_write(request, "start", details.deployment, service=service, replicas=details.desired_replicas)
        return msgspec.structs.replace(details, warnings=warnings)

    @post("/{service:str}/restart", status_code=200, responses=problems(400, 404, 409, 412))
    async def restart_service(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        deps: Deps,
        limits: Limits,
        request: Caller,
        same_image: FromQuery[bool] = False,
        delete_files: DeleteFiles = None,
        no_backup: NoBackup = False,
    ) -> ServiceDetails:
        """Replace all replicas as an update would, by a new revision.

        The image is looked up again in its registry, unless `same_image` is set. With `update: {backup: true}`, a new
        image is preceded by the backups and by its `release`, and all services of that image take it.
        """
        record = deps.deployments.record(deployment)
        spec = record.spec
        digests: Mapping[str, str] = {}
        warnings: tuple[str, ...] = ()
        if service in spec.services and not same_image:
            alone = msgspec.structs.replace(spec, services={service: spec.services[service]})
            digests, _ = await resolve_current_images(alone, deps, limits.registry_timeout_s)
            digests, warnings = await choose_restart_images(deps, alone, digests)
        restarted = await restart_services(
            request, deps, record, service, digests, given_up=read_given_up(delete_files), no_backup=no_backup
        )
        details = deps.deployments.service(deployment, service)
        log_write(request, "restart", details.deployment, service=service, revision=details.revision)
        return msgspec.structs.replace(details, warnings=warnings + restarted.warnings, backups=restarted.backups)

    @post("/{service:str}/pause", status_code=200, responses=problems(400, 404, 409, 413, 415))
    async def pause_service(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        data: JSONBody[PauseRequest],
        deps: Deps,
        request: Caller,
    ) -> ServiceDetails:
        """Let the proxy hold the service's requests until `resume`. Each waits for at most `hold_s`."""
        await deps.admission.pause(deployment, service, data.hold_s)
        details = deps.deployments.service(deployment, service)
        log_write(request, "pause", details.deployment, service=service, hold_s=data.hold_s)
        return details

    @put("/{service:str}/maintenance", responses=problems(400, 404, 409, 413, 415))
    async def start_maintenance(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        data: JSONBody[MaintenanceRequest],
        deps: Deps,
        request: Caller,
    ) -> ServiceDetails:
        """Let the proxy answer public requests with status 503 and a page with the message, also after deploys, until
        the maintenance is deleted. Clients in the networks of `allow` reach the service."""
        await deps.admission.set_maintenance(deployment, service, _read_maintenance(data))
        details = deps.deployments.service(deployment, service)
        log_write(request, "maintenance on", details.deployment, service=service)
        return details

    @delete("/{service:str}/maintenance", status_code=200, responses=problems(404, 409))
    async def end_maintenance(
        self, deployment: FromPath[str], service: FromPath[str], deps: Deps, request: Caller
    ) -> ServiceDetails:
        """Let the proxy forward public requests again. Does nothing without a maintenance."""
        await deps.admission.set_maintenance(deployment, service, None)
        details = deps.deployments.service(deployment, service)
        log_write(request, "maintenance off", details.deployment, service=service)
        return details

    @post(
        "/{service:str}/cache/purge",
        status_code=200,
        responses=problems(400, 404, 409, 413, 415),
        opt={"role": "deployer", "scope": "deployment"},  # a deploy invalidates the responses, too
    )
    async def purge_cache(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        data: JSONBody[PurgeRequest],
        deps: Deps,
        request: Caller,
    ) -> PurgeView:
        """Remove stored responses by tag or path; without either, all. The response comes when every node that reports
        has applied the purge, at the latest after 10 s."""
        _check_purge(data)
        await deps.admission.purge_cache(deployment, service, data)
        log_write(request, "purge cache", deps.deployments.record(deployment).spec.name, service=service)
        return await deps.deployments.wait_for_purge(deployment, service)

    @post("/{service:str}/resume", status_code=200, responses=problems(404, 409))
    async def resume_service(
        self, deployment: FromPath[str], service: FromPath[str], deps: Deps, request: Caller
    ) -> ServiceDetails:
        """Let the proxy forward the held requests, in the order in which they arrived."""
        await deps.admission.resume(deployment, service)
        details = deps.deployments.service(deployment, service)
        log_write(request, "resume", details.deployment, service=service)
        return details

    @post("/{service:str}/freeze", status_code=200, responses=problems(400, 404, 409, 413, 415))
    async def freeze_replicas(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        data: JSONBody[ReplicaRequest],
        deps: Deps,
        request: Caller,
    ) -> ServiceDetails:
        """Freeze replicas until `thaw`: they finish their requests, then get no CPU time.

        They keep memory, files and addresses. They are not probed, and not restarted as unhealthy.
        """
        return await _set_frozen(deployment, service, data, deps, request, frozen=True)

    @post("/{service:str}/thaw", status_code=200, responses=problems(400, 404, 409, 413, 415))
    async def thaw_replicas(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        data: JSONBody[ReplicaRequest],
        deps: Deps,
        request: Caller,
    ) -> ServiceDetails:
        """Let frozen replicas continue and receive requests again."""
        return await _set_frozen(deployment, service, data, deps, request, frozen=False)

    @post("/{service:str}/checkpoint", status_code=200, responses=problems(400, 404, 409, 413, 415))
    async def checkpoint_replicas(
        self, deployment: FromPath[str], service: FromPath[str], data: JSONBody[ReplicaRequest], deps: Deps
    ) -> ServiceDetails:
        """Always refused: processes cannot be saved to disk. The error names alternatives."""
        name = f"{deps.deployments.service(deployment, service).deployment}/{service}"
        raise NotServedError(
            "containers cannot be checkpointed",
            where=f"{name}/{data.replica}" if data.replica else name,
            why="a process restored from disk has lost its connections, and its address may be in use",
            fix=f"zlayer freeze {name} keeps it in memory; store lasting data in a volume",
        )

    @get(
        "/{service:str}/logs",
        media_type="text/plain",
        responses=problems(400, 404),
        opt={"role": "reader", "scope": "deployment"},
    )
    async def get_logs(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        deps: Deps,
        limits: Limits,
        streams: OpenStreams,
        lines: Annotated[int, QueryParameter(ge=0)] = 100,
        follow: FromQuery[bool] = False,
        instance: Annotated[int, QueryParameter(ge=0)] = 0,
        allocation: FromQuery[str] = "",
        since_s: Annotated[float, QueryParameter(ge=0)] = 0.0,
        until_s: Annotated[float, QueryParameter(ge=0)] = 0.0,
        previous: FromQuery[bool] = False,
        timestamps: FromQuery[bool] = False,
        run: Annotated[int, QueryParameter(ge=0)] = 0,
        contains: Annotated[str, QueryParameter(max_length=MAX_SEARCH_CHARS)] = "",
    ) -> Response[str]:
        """Read the logs of a service, merged by time. `follow` continues until there are no replicas left.

        `instance` is the number of a replica, or of a job's run (default: the newest). `allocation` selects by id.
        `since_s` and `until_s` are ages in seconds; with either, replaced replicas, earlier attempts and all runs of a
        job are read, too. `previous` reads the attempt before the current one. `timestamps` adds the time to each line.
        `run` reads the log of one run, also of a service that has replicas. `contains` searches all kept logs for a
        text, in any letter case; lines that start with `(not read: ` say what the search did not cover.
        """
        check_lines(lines, limits)
        spec = deps.deployments.record(deployment).spec.services.get(service)
        is_job = spec is not None and has_runs(spec)
        has_all_runs = is_job and not (run or instance or (follow and not contains))
        if has_all_runs and (since_s or until_s or contains):  # the logs outlast the records of runs
            run = deps.jobs.newest(deployment, service)
        elif run or is_job:
            run, instance = _find_run(deployment, service, run or instance, deps), 0
        query = LogQuery(
            deployment=deployment,
            service=service,
            lines=lines,
            follow=follow,
            replica=instance,
            allocation=allocation,
            since=time.time() - since_s if since_s else None,  # wall clock, like the times of the lines
            previous=previous,
            timestamps=timestamps,
            run=run,
            until=time.time() - until_s if until_s else None,
            has_all_runs=has_all_runs,
            contains=contains,
        )
        text = await log_text(query, deps, limits)  # 404 before the stream starts
        live: Response[Any] = LiveResponse(text, streams, "text/plain")
        return live

    @post("/{service:str}/exec", status_code=200, responses=problems(400, 404, 409, 413, 415, 504))
    async def exec_in_service(
        self,
        deployment: FromPath[str],
        service: FromPath[str],
        data: JSONBody[ExecRequest],
        deps: Deps,
        limits: Limits,
        request: Caller,
    ) -> ExecResponse:
        """Run a command in a replica without a terminal, and return its exit code and output.

        The command is killed when the client disconnects. `replica` 0 selects the first one that runs.
        """
        _check_exec(data, limits)
        details = deps.deployments.service(deployment, service)
        replica = await deps.wake_replica(running_replica(details, data.replica, deps))
        fields = {"service": service, "replica": replica.replica, "command": data.command[0]}  # arguments may be secret
        log_write(request, "exec", details.deployment, revision=replica.revision, **fields)
        result = await while_connected(request.receive, _run_command(replica, data, deps))
        if result is None:
            raise UnreachableError("the client disconnected before the command exited")
        return ExecResponse(
            code=result.code,
            stdout=result.stdout.decode(errors="replace"),
            stderr=result.stderr.decode(errors="replace"),
            truncated=result.truncated,
        )


async def _run_command(replica: ReplicaView, data: ExecRequest, deps: ServerDeps) -> ExecResult:
    work = RunCommand(
        place=container_ref(replica),
        argv=tuple(data.command),
        timeout_s=data.timeout_s,
        env=data.env,
        user=data.user,
        cwd=data.workdir,
    )
    return await deps.nodes.ask(deps.node_of(replica), work)


def _find_run(deployment: str, service: str, number: int, deps: ServerDeps) -> int:
    """Return the run whose log is read: the one with this number, or the newest. Raises NotFoundError."""
    run = number or deps.jobs.newest(deployment, service)
    if not run:
        name = f"{deployment}/{service}"
        raise NotFoundError(f"{name} has no stored run", fix=f"zlayer job run {name}")
    deps.jobs.run(f"{deployment}.{service}.{run}")
    return run


def _check_purge(data: PurgeRequest) -> None:
    """Raise InvalidError for a tag or path that would silently match no response."""
    for tag in data.tags:
        if not tag or not tag.isprintable() or tag != tag.strip() or '"' in tag:
            raise InvalidError(f"{tag!r} is not a tag", where="tags", fix="write it without quotes, e.g. product-7")
    for path in data.paths:
        if not re.fullmatch(r"/[!-~]*", path) or re.search(r"[?#*\\]|%(?![0-9A-Fa-f]{2})", path.removesuffix("/*")):
            raise InvalidError(
                f"{path!r} is not a path that can be purged",
                where="paths",
                fix="write it percent-encoded, without host and query, e.g. /prices, or /blog/* for all below /blog",
            )


def _read_maintenance(data: MaintenanceRequest) -> Maintenance:
    if "\0" in data.message:
        raise InvalidError("the message has a zero byte", fix="write it as text")
    networks = []
    for text in data.allow:
        try:
            networks.append(str(ipaddress.ip_network(text, strict=False)))
        except ValueError:
            fix = "write e.g. 203.0.113.7 or 10.0.0.0/8"
            raise InvalidError(f"{text!r} is no IP address or network", where="allow", fix=fix) from None
    return Maintenance(message=data.message, allow=tuple(networks))


async def _set_frozen(
    deployment: str, service: str, data: ReplicaRequest, deps: ServerDeps, request: Caller, *, frozen: bool
) -> ServiceDetails:
    await deps.admission.freeze(deployment, service, data.replica, frozen=frozen)
    details = deps.deployments.service(deployment, service)
    for replica in details.instances:
        if replica.is_asleep and not frozen and data.replica in (0, replica.replica):
            await deps.wake_replica(replica)
    log_write(request, "freeze" if frozen else "thaw", details.deployment, service=service, replica=data.replica)
    return details


def check_command(data: ExecRequest | SessionRequest) -> None:
    """Raise InvalidError for a command or variable that no process can receive."""
    if not data.command or not data.command[0]:
        raise InvalidError("there is no command to run", fix='send "command": ["ls", "/"]')
    if any("\0" in text for text in (*data.command, *data.env, *data.env.values(), data.user, data.workdir)):
        raise InvalidError("a command cannot contain NUL characters", fix="leave them out")
    if wrong := [name for name in data.env if not name or "=" in name]:
        raise InvalidError(f"{wrong[0]!r} is not a valid name of a variable", fix='send "env": {"NAME": "value"}')


def _check_exec(data: ExecRequest, limits: ApiLimits) -> None:
    check_command(data)
    if not 0 < data.timeout_s <= limits.exec_timeout_cap_s:
        raise InvalidError(
            f"a timeout of {data.timeout_s:g} s is not possible", fix=f"0 < timeout_s ≤ {limits.exec_timeout_cap_s:g}"
        )
    if data.replica < 0:
        raise InvalidError(f"there is no replica {data.replica}", fix="use a number from 1, or 0 for any")


def _service_summary(service: ServiceDetails) -> ServiceSummary:
    return ServiceSummary(**{name: getattr(service, name) for name in ServiceSummary.__struct_fields__})


def running_replica(service: ServiceDetails, number: int, deps: ServerDeps) -> ReplicaView:
    """Return the replica in which a command should run. Prefers one that is not draining, then one on this node.

    Raises NotFoundError, ConflictError.
    """
    name = f"{service.deployment}/{service.name}"
    replicas = [replica for replica in service.instances if number in (0, replica.replica)]
    if not replicas:
        raise NotFoundError(f"{name} has no replica {number}" if number else f"{name} has no replicas")
    running = sorted(
        (replica for replica in replicas if replica.phase == "running"),
        key=lambda replica: (replica.is_draining, not deps.is_here(replica), replica.replica),
    )
    if not running:
        raise ConflictError(
            f"no replica of {name} is running",
            why=replicas[0].message or replicas[0].phase,
            fix=f"zlayer status {service.deployment}",
        )
    return running[0]


def running_run(service: ServiceDetails, run: int, deps: ServerDeps) -> ReplicaView:
    """Return the container of a run. Raises ConflictError."""
    for view in deps.deployments.allocations(service.deployment, service.name, str(run)):
        if view.status is not None and view.status.phase == "running":
            return describe_replica(view, (), None)
    name = f"{service.deployment}/{service.name}/{run}"
    raise ConflictError(f"run {name} is not running", fix=f"zlayer job ls {service.deployment}/{service.name}")
