"""Renders `zlayer status`: problems with the command to type next, one row per service, nodes, the last backup."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

import click

from zlayer.cli.colours import has_colours
from zlayer.cli.output import format_age, format_table, format_time_left, printable, slashed_name
from zlayer.cli.public_address import list_table_addresses
from zlayer.cli.status.environments import place_of, previews_summary
from zlayer.cli.status.overview import MAX_FINDINGS, ClusterState, Finding, headline, list_findings
from zlayer.cli.status.standbys import describe_standby
from zlayer.cli.tables import format_last_backup, nodes_table
from zlayer.model.api import DeploymentProgress, ServiceDetails
from zlayer.model.name_lists import first_names
from zlayer.model.storage.data_summary import REHEARSAL, DataSummary

if TYPE_CHECKING:  # slow to import, and not needed in most clusters
    from zlayer.model.job_api import CronDetails, JobDetails
    from zlayer.model.storage.standbys import StandbyView
    from zlayer.model.storage.volume_moves import MoveView


def render_summary(
    now: ClusterState,
    crons: "Sequence[CronDetails]",
    volumes: int,
    moves: "Sequence[MoveView]",
    read_last_line: Callable[[str], str],
    standbys: "Sequence[StandbyView]" = (),
) -> str:
    """Return the page. `volumes`: number of volumes, whose data the cluster's own backup does not contain; 0 if
    `now.data` has the state of their backups. `read_last_line`: returns the last line of the log that explains a
    problem of a deployment or service."""
    findings = list_findings(now, {})
    parts = [headline(findings, now)]
    if now.node is not None and now.node.is_rehearsal:
        parts.append(f"{REHEARSAL}; the API's port is closed\n")
        crons = ()  # none has a next run
    if findings:
        parts.append(render_findings(findings, read_last_line))
    lasting = [state for state in now.deployments if state.services and not state.deployment.branch]
    tables = [_services_table(lasting, dict(_run_notes(now.jobs, crons)))] if lasting else []
    if previews := previews_summary(now.deployments):
        tables.append(previews)
    parts += tables or ["no deployments: zlayer deploy FILE\n"]
    if len(now.nodes) > 1:
        parts.append(format_table(*nodes_table(now.nodes)))
    backups, data = "", now.data
    if now.node is not None and now.node.backup_at is not None:  # no time from an older server
        count = f"{volumes} {'volume' if volumes == 1 else 'volumes'}"
        missing = f"the backup does not contain the data in {count}: zlayer volume backup NAME -o FILE\n"
        last = printable(format_last_backup(now.node))
        if not now.node.backup_at and data is not None and data.has_backups:
            last = "at the target, with the last backup of data"
        backups = f"last backup of the cluster's state: {last}\n{missing if volumes else ''}"
    if data is not None and data.total:
        backups += f"data backups: {printable(format_data_summary(data))}\n"
    backups += "".join(f"moving {printable(describe_move(move))}\n" for move in moves)
    backups += "".join(f"{printable(f'{one.service}: {describe_standby(one)}')}\n" for one in standbys)
    notices = [one for one in now.problems.problems if one.severity == "notice"] if now.problems is not None else []
    if notices:
        texts = (f"{notice.summary} ({notice.command})" if notice.command else notice.summary for notice in notices)
        backups += f"updates: {printable('; '.join(texts))}\n"
    return "\n".join((*parts, backups) if backups else parts)


def render_findings(findings: Sequence[Finding], read_last_line: Callable[[str], str]) -> str:
    """Return the first findings, each with the command to type next."""
    hidden = len(findings) - MAX_FINDINGS
    rest = f"and {hidden} more: zlayer status -o yaml\n" if hidden > 0 else ""
    return "".join(_finding_lines(finding, read_last_line) for finding in findings[:MAX_FINDINGS]) + rest


def describe_move(move: "MoveView") -> str:
    """Return what a move of volumes does now."""
    verb = {"copying": "runs", "switching": "is stopped", "starting": "starts there"}.get(move.state, "")
    users = f"{', '.join(move.services)} {verb}" if move.services else "no service uses it"
    return f"{', '.join(move.volumes)} from {move.source} to {move.target}: {users}"


def format_data_summary(data: DataSummary) -> str:
    """Return how many services have a good backup and a proven one, and the first problem with the command to type."""
    text = f"{data.good} of {data.total} good" + (
        f", {data.proven} proven" if data.good and data.proven is not None else ""
    )
    for problem in data.problems[:1]:
        name = f"{problem.deployment}/{problem.service}"
        text += f"; {name} {problem.kind} for {format_age(problem.since)}: {problem.message}. Try: {problem.fix}"
    if data.message and not data.problems:
        return f"{text}; {data.message}"
    if data.unprotected and not data.problems:
        text += f"; not backed up: {first_names(data.unprotected)}. Add `backup: {{}}` to the deployment file"
    if data.is_key_missing and not data.problems:
        text += "; none counts until you save the recovery key: zlayer backup key"
    elif data.good < data.total and not (data.problems or data.unprotected):
        text += "; the others have no checked backup of their present data yet"
    return text


def _finding_lines(finding: Finding, read_last_line: Callable[[str], str]) -> str:
    sign, colour = ("●", "blue") if finding.is_in_progress else ("✖", "red")
    if finding.state == "warning":
        sign, colour = "▲", "yellow"
    if has_colours():
        sign = click.style(sign, fg=colour)
    text = f"{finding.name} {finding.state}: {finding.text}" if finding.text else f"{finding.name} {finding.state}"
    text = finding.text if finding.is_listed else text
    is_explained = finding.command.startswith("zlayer why ")
    details = {
        "last line: ": read_last_line(finding.log_of or finding.name) if is_explained else "",
        "": finding.effects,
        "try: ": finding.fix or finding.command,
        "more: ": finding.command if finding.fix and finding.command not in finding.fix else "",
    }
    lines = (f"  {label}{printable(detail)}\n" for label, detail in details.items() if detail)
    return f"{sign} {printable(text)}\n{''.join(lines)}"


def _services_table(states: Sequence[DeploymentProgress], notes: Mapping[str, str]) -> str:
    """Return a row for each service. Environments follow their app; only then is there a column for them."""
    headings = ("SERVICE", "STATE", "READY", "IMAGE", "URL")
    apps = {state.deployment.base.lower() for state in states} - {""}
    if not apps:
        return format_table(headings, [_service_row(service, notes) for state in states for service in state.services])
    rows = []
    for state in sorted(states, key=place_of):
        environment = state.deployment.environment or ("production" if state.deployment.name.lower() in apps else "-")
        for name, *cells in (_service_row(service, notes) for service in state.services):
            rows.append((name, environment, *cells))
    return format_table((headings[0], "ENVIRONMENT", *headings[1:]), rows)


def _service_row(service: ServiceDetails, notes: Mapping[str, str]) -> tuple[str, ...]:
    name = f"{service.deployment}/{service.name}"
    image = shorten_image(service.image)
    if service.rtype != "service":
        return name, service.rtype, "-", image, notes.get(name, "-")
    ready = f"{service.replicas}/{service.desired_replicas}"
    return name, service.shown_state, ready, image, " ".join(list_table_addresses(service)) or "-"


def shorten_image(reference: str) -> str:
    """Return a reference without its registry and folders, and with at most 12 digits of its digest."""
    name, at, digest = reference.rpartition("/")[2].partition("@")
    return f"{name}{at}{digest.rpartition(':')[2][:12]}"


def _run_notes(jobs: "Sequence[JobDetails]", crons: "Sequence[CronDetails]") -> Iterator[tuple[str, str]]:
    """Yield DEPLOYMENT/SERVICE of jobs with their last result, and of crons with their next run."""
    for job in jobs:
        run = job.last_run
        age = f" {format_age(run.created_at)} ago" if run and run.created_at else ""
        note = f"{run.status}{age}" if run else "never ran"
        yield slashed_name(job.name), "no run needed" if job.is_failure_obsolete else note
    for cron in crons:
        next_run = f"next run in {format_time_left(cron.next_run)}" if cron.next_run else cron.problem or "disabled"
        yield slashed_name(cron.name), next_run
