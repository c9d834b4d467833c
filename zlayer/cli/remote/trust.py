"""`zlayer access trust`: repositories whose CI jobs may deploy without a stored secret."""

from pathlib import Path
from urllib.parse import quote

import click
import msgspec
from click.core import ParameterSource

from zlayer.cli.connection import connect
from zlayer.cli.output import Rows, format_age, output_option, print_response
from zlayer.cli.public_address import api_places_from_here
from zlayer.cli.remote.ci_client import choose_client
from zlayer.cli.remote.ci_jobs import FILES, PLACEHOLDER, job_definition, warn_of_events
from zlayer.cli.remote.ci_runners import read_processors, warn_of_runners
from zlayer.model.security.access import NewTrust, TrustRequest, TrustView

_PATH = "/api/v1/access/trust"


@click.group()
def trust() -> None:
    """CI jobs that may deploy without a stored secret: GitHub and GitLab confirm which repository a job belongs to.

    \b
    Examples:
      zlayer access trust add github acme/shop --deployment shop
      zlayer access trust ls
    """


@trust.command()
@click.argument("provider", type=click.Choice(["github", "gitlab"]))
@click.argument("repository", metavar="OWNER/NAME", default="")
@click.option("--deployment", default="", metavar="NAME", help="The deployment that the jobs may deploy.")
@click.option("--branch", default="main", show_default=True, help="Only jobs of this branch. GitLab: a protected one.")
@click.option("--workflow", default="", metavar="FILE", help="GitHub: only jobs of this file, such as deploy.yml.")
@click.option("--previews", is_flag=True, help="Jobs of other branches may deploy the preview of their branch.")
@click.option(
    "--event",
    "events",
    multiple=True,
    metavar="NAME",
    help="Also jobs of this event, such as workflow_run, although outsiders may cause it. Repeatable.",
)
@click.option("--issuer", default="", metavar="URL", help="Your own GitLab or GitHub server. [the public one]")
@click.option(
    "--issuer-ca",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="The CA of that server in PEM, if the nodes do not trust it.",
)
@click.option(
    "--client",
    "client_source",
    default="",
    metavar="GIT-URL[@COMMIT]|wheel",
    help="From where jobs install zlayer: your clone of it, or a wheel that is written into this folder. [ask]",
)
def add(
    provider: str,
    repository: str,
    deployment: str,
    branch: str,
    workflow: str,
    previews: bool,
    events: tuple[str, ...],
    issuer: str,
    issuer_ca: Path | None,
    client_source: str,
) -> None:
    """Let the CI jobs of a repository's branch deploy.

    At a terminal in the project's folder, the provider is enough: the command takes the repository from git and the
    deployment from zlayer.yaml, asks before it opens the API, and writes the job's files. With OWNER/NAME and
    --deployment, it prints the job's definition instead, and only that goes to standard output.

    The definition contains no secret. Jobs of pull requests are always refused; jobs of other events that outsiders can
    cause need --event.

    \b
    Examples:
      zlayer access trust add github
      zlayer access trust add github acme/shop --deployment shop --client https://github.com/acme/zlayer
      zlayer access trust add gitlab acme/shop --deployment shop --issuer https://gitlab.example

    The events that deploy without --event are push, workflow_dispatch, schedule and repository_dispatch on GitHub, and
    push, web, schedule, api, trigger, pipeline and parent_pipeline on GitLab. The servers fetch the keys of GitHub or
    GitLab by HTTPS, and keep them for an hour.
    """
    request = TrustRequest(
        provider=provider,  # type: ignore[arg-type]
        repository=repository,
        deployment=deployment,
        branch=branch,
        workflow=workflow,
        previews=previews,
        events=events,
        issuer=issuer,
        issuer_ca=issuer_ca.read_text(errors="replace") if issuer_ca else "",
    )
    if not (repository and deployment):
        from zlayer.cli.remote.push_setup import set_up_project  # slow to import

        is_default = click.get_current_context().get_parameter_source("branch") is ParameterSource.DEFAULT
        set_up_project(msgspec.structs.replace(request, branch="" if is_default else branch), client_source)
        return
    client, source = connect(), choose_client(client_source)
    processors = read_processors(client)
    created = client.send("POST", _PATH, request, NewTrust)
    if created.places:
        created = msgspec.structs.replace(created, places=api_places_from_here(created.places, client.transport.where))
    else:
        click.echo(
            "The CI cannot reach the API yet. On a server, write `api_listen: 0.0.0.0` into /etc/zlayer/config.yaml, "
            "type `systemctl reload zlayer`, and open port 3669/tcp in the firewalls. Then repeat this command, which "
            f"replaces {PLACEHOLDER} below.",
            err=True,
        )
    warn_of_events(created)
    warn_of_runners(created, processors)
    file = f".github/workflows/{created.rule.workflow}" if workflow else FILES[provider]
    click.echo(f"Put this into {file}. The rule's id: {created.rule.id}", err=True)
    click.echo(job_definition(created, source, processors), nl=False)


@trust.command("ls")
@output_option
def list_rules(output: str) -> None:
    """List the repositories whose jobs may deploy.

    \b
    Example:
      zlayer access trust ls
    """
    print_response(
        connect().raw("GET", _PATH), output, list[TrustView], _table, lambda rules: [rule.id for rule in rules]
    )


@trust.command("rm")
@click.argument("rules", metavar="ID...", nargs=-1, required=True)
def remove(rules: tuple[str, ...]) -> None:
    """Remove rules, and revoke the tokens that jobs got by them.

    \b
    Example:
      zlayer access trust rm 5f0c21d8a9b3e417
    """
    client = connect()
    for rule in rules:
        client.raw("DELETE", f"{_PATH}/{quote(rule, safe='')}")
        click.echo(f"{rule} removed")


def _table(data: list[TrustView]) -> Rows:
    return ("ID", "CI", "REPOSITORY", "BRANCH", "DEPLOYMENT", "USED", "AGE", "BY"), [
        (
            rule.id,
            rule.issuer.removeprefix("https://"),
            rule.repository,
            (f"{rule.branch} ({rule.workflow})" if rule.workflow else rule.branch)
            + ", previews" * rule.previews
            + "".join(f", also on {event}" for event in rule.events),
            rule.deployment,
            "yes" if rule.repository_id else "never",
            format_age(rule.made_at),
            rule.by or "-",
        )
        for rule in data
    ]
