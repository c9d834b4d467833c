"""The first ship of an app checks its guesses against the running replicas, before it reports success.

It corrects only a deployment file and a Dockerfile that the same command has written.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence

from msgspec.structs import replace

from zlayer.cli.app.deploy_request import request_plan
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import Dialog
from zlayer.cli.ship.looks import edits_core
from zlayer.cli.ship.looks.corrections import correct, describe_keeping, plan_keeping
from zlayer.cli.ship.looks.ports_core import LAST_S, NO_PORT_S, OTHER_PORT_S, Finding, judge_ports
from zlayer.client.api_client import ApiClient, ApiError, service_path
from zlayer.client.deploy import is_decided
from zlayer.client.watch import watch_deployment
from zlayer.convert.apps.deployment_text import RECREATE
from zlayer.errors import DeployFailedError, TimedOutError
from zlayer.model.api import DeploymentDetails, DeploymentProgress, ReplicaView
from zlayer.model.deployment import Service
from zlayer.model.storage.data_files import FilesAtRisk
from zlayer.model.why import PortSurvey
from zlayer.spec.reference import built_image_name

POLL_S = 1.0  # the kernel has no event for a new listener
START_S = 600.0  # for pulls, databases and migrations before the replica runs

Show = Callable[[DeploymentProgress], None]


class FirstLook:
    """One command's checks. They raise CorrectedError after a correction, and DeployFailedError to stop at a terminal.

    A script only gets warnings: its app may be slow, and still get ready within `healthy_deadline`.
    """

    def __init__(self, client: ApiClient, first: Source, dialog: Dialog, *, is_port_given: bool) -> None:
        """`first`: the project as the command has found it."""
        self.source = first  # the project with the corrections so far
        self._client, self._dialog = client, dialog
        self._is_own_file = first.made_from is not None
        self._is_port_guessed = self._is_own_file and first.is_guessed and not is_port_given
        self._may_offer_port = self._is_own_file and not is_port_given
        self._may_be_worker = first.may_be_worker and not is_port_given
        self._may_keep = self._is_own_file
        self.advice = ""  # the last warning about ports, for the error if the app does not get ready

    def watch_ports(self, accepted: DeploymentDetails, show: Show) -> None:
        """Return when the app listens on its port, has exited, or gives no hint why it does not listen."""
        source = self.source
        service = next(filter(_is_public_server, source.parse().services.values()), None)
        self.advice = ""
        if service is None:
            return
        first_seen_at = changed_at = time.monotonic()
        last: PortSurvey | None = None
        for replica in self._follow_replica(accepted, service.name, show):
            now = time.monotonic()
            first_seen_at = now if last is None else first_seen_at
            asks_http = self._may_offer_port and now - first_seen_at >= OTHER_PORT_S
            try:
                path = service_path(accepted.name, service.name, "/ports")
                survey = self._client.get(path, dict[str, PortSurvey], http=asks_http).get(replica.allocation)
            except ApiError:  # the server is of an earlier release
                return
            if survey is None:
                continue
            if last is None or (last.ports, last.loopback) != (survey.ports, survey.loopback):
                changed_at = now
            last, port = survey, _find_public_port(service)
            if finding := judge_ports(port, survey, now - first_seen_at, now - changed_at):
                self._act(source, service, finding)
                if finding.kind != "other-loopback" or self.advice:
                    return
            if port in survey.ports or now - first_seen_at > LAST_S:
                return

    def check_files(self) -> None:
        """Keep the databases that the ready app has outside its volumes, and warn of other data there."""
        source = self.source
        risks = self._find_risks(source)
        with_databases = (
            replace(risk, remedies=tuple(remedy for remedy in risk.remedies if remedy.files.has_database))
            for risk in risks
        )
        databases = [risk for risk in with_databases if risk.remedies]
        if databases and self._may_keep and (texts := plan_keeping(source, databases)):
            self._may_keep = False
            self._describe_databases(databases)
            raise correct(texts, self._dialog, describe_keeping(databases))
        for risk in risks:
            self._dialog.say(f"warning: {risk.what}; {risk.fix}")
        if any(risk.is_refused for risk in databases):
            self._dialog.say(
                "          While the database is in no volume, ship, restart, stop and env set are refused."
            )

    def _follow_replica(self, accepted: DeploymentDetails, service: str, show: Show) -> Iterator[ReplicaView]:
        """Yield the service's replica once a second while it runs and is not ready."""
        deadline, state = time.monotonic() + START_S + LAST_S, None
        while time.monotonic() < deadline:
            with contextlib.suppress(TimedOutError):
                for state in watch_deployment(self._client, accepted.name, timeout_s=POLL_S, timeout_message=""):
                    show(state)
                    replicas = _list_replicas(state, service, accepted.revision)
                    if is_decided(state, accepted.revision) or any(one.is_ready or one.exit_reason for one in replicas):
                        return
                return  # the deployment was removed
            replicas = _list_replicas(state, service, accepted.revision) if state is not None else []
            yield from [replica for replica in replicas if replica.phase == "running"][:1]

    def _act(self, source: Source, service: Service, finding: Finding) -> None:
        name, port, file = f"{source.parse().name}/{service.name}", _find_public_port(service), source.path.name
        if finding.kind == "loopback" or (finding.kind == "other-loopback" and self._is_port_guessed):
            other = "" if finding.port == port else f", and on the port in $PORT ({port})"
            what = f"{name} listens only on localhost, port {finding.port}"
            fix = f"let the app listen on 0.0.0.0 in place of localhost or 127.0.0.1{other}; then ship again"
            if self._dialog.can_ask:
                why = "the proxy is outside of its container, and cannot connect to that address"
                raise DeployFailedError(what, why=why, fix=fix)
            self._warn(what, fix)
        elif finding.kind == "other-port" and self._may_offer_port:
            self._may_offer_port = False
            what = (
                f"{name} does not listen on port {port} after {OTHER_PORT_S:.0f} s, but answers HTTP on {finding.port}"
            )
            fix = f"if that is the app, and not its metrics, write `port: {finding.port}` in its endpoint in {file}"
            text = edits_core.change_port(source.text, service.name, port, finding.port)
            question = f"{what}. That may be a port for metrics. Send visitors to {finding.port}?"
            self._offer(source, text, question, f"port {finding.port}")
            self._warn(what, f"{fix}, and ship again")
        elif finding.kind == "no-port" and self._may_be_worker:
            what = f"{name} runs, but listens on no port after {NO_PORT_S:.0f} s"
            text = edits_core.remove_endpoints(source.text, service.name)
            self._offer(source, text, f"{what}. Is it a worker, such as a bot?", f"{service.name} is a worker")
            if not self._dialog.can_ask:
                fix = f"if it is a worker, delete `endpoints` of {service.name} in {file}, add `{RECREATE}`"
                self._warn(what, f"{fix}, and ship again; else let it listen on $PORT")

    def _warn(self, what: str, fix: str) -> None:
        self.advice = f"{what}; {fix}"
        self._dialog.say(f"warning: {self.advice}")

    def _offer(self, source: Source, text: str, question: str, what: str) -> None:
        """--yes is no answer: only the user knows what the app is."""
        is_possible = text != source.text and source.parse_text(text).deployment is not None
        if is_possible and self._dialog.can_ask and self._dialog.agrees(question):
            raise correct({source.path: text}, self._dialog, what)

    def _find_risks(self, source: Source) -> Sequence[FilesAtRisk]:
        """Return what the next ship would delete."""
        spec = source.parse()
        built = {name: built_image_name(spec.name, name) for name, one in spec.services.items() if one.image.build}
        request = replace(source.request(is_remote=self._client.is_remote), built=built)
        try:
            return request_plan(self._client, request, is_quiet=True).files if built else ()
        except ApiError:  # such as for mounted paths, which only a whole deploy names; the next ship checks again
            return ()

    def _describe_databases(self, risks: Sequence[FilesAtRisk]) -> None:
        services: dict[str, list[str]] = {}  # by database
        for risk in risks:
            for files in (remedy.files for remedy in risk.remedies):
                services.setdefault(files.example or files.path, []).append(risk.service)
        for path, names in services.items():
            self._dialog.say(f"data      {' and '.join(names)} wrote the database {path} outside of volumes")
            if len(names) > 1:
                self._dialog.say(f"warning: each has its own {path}. To share one, give their volumes the same name")


def _is_public_server(service: Service) -> bool:
    has_own_network = not (service.network.host or service.network.share)
    return (
        bool(_find_public_port(service))
        and service.image.build is not None
        and service.static is None
        and has_own_network
    )


def _find_public_port(service: Service) -> int:
    public = (one for one in service.endpoints if one.expose == "public" and one.protocol in ("http", "https"))
    return next((endpoint.port for endpoint in public), 0)


def _list_replicas(state: DeploymentProgress, service: str, revision: int) -> list[ReplicaView]:
    replicas = (replica for one in state.services if one.name == service for replica in one.instances)
    return [replica for replica in replicas if replica.revision == revision]
