"""`zlayer access trust`: repositories whose CI jobs may deploy without a stored secret."""

import json
from pathlib import Path
from urllib.parse import quote

import click
import msgspec

from zlayer import __version__
from zlayer.cli.connection import connect
from zlayer.cli.output import Rows, format_age, output_option, print_response
from zlayer.cli.public_address import api_places_from_here
from zlayer.client.invitation import Invitation, write_invitation
from zlayer.model.security.access import NewTrust, TrustRequest, TrustView, ci_audience

_PATH = "/api/v1/access/trust"
_PLACEHOLDER = "zlc…"  # in place of the server's code while the API is not open

_GITHUB = """\
name: deploy {deployment}
on:
  push:
    branches: [{branch}]
permissions: {{id-token: write, contents: read}}
concurrency: deploy-{deployment}
jobs:
  deploy:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - uses: OWNER/zlayer@v{version}  # OWNER: where zlayer's repository is
        with:
          server: {server}
          deployment: {deployment}
"""
_GITLAB = """\
deploy {deployment}:
  image: docker:cli
  services: [docker:dind]
  id_tokens:
    ZLAYER_ID_TOKEN: {{aud: {audience}}}
  variables:
    ZLAYER_SERVER: {server}
    ZLAYER_DEPLOYMENT: {deployment}
  script:
    - apk add pipx
    - pipx run --spec CLIENT zlayer ship  # CLIENT: address of the wheel zlayer_client
  rules:
    - if: $CI_COMMIT_BRANCH == {branch}
"""
# A run for `delete` has the ref of the default branch. In its group, it would cancel a waiting deploy of production.
_GITHUB_PREVIEWS = """\
name: deploy {deployment}
on:
  push:
    branches: ["**"]
  delete:
permissions: {{id-token: write, contents: read}}
concurrency: deploy-{deployment}-${{{{ github.event_name == 'delete' && github.event.ref || github.ref_name }}}}
jobs:
  deploy:
    if: github.event_name == 'push' && !github.event.deleted
    runs-on: ubuntu-latest
    environment:
      name: {deployment}/${{{{ github.ref_name }}}}
      url: ${{{{ steps.ship.outputs.url }}}}
    steps:
      - uses: actions/checkout@v4
      - uses: OWNER/zlayer@v{version}  # OWNER: where zlayer's repository is
        id: ship
        env:
          MAIN_BRANCH: {branch}
        with:
          server: {server}
          deployment: {deployment}
          run: |
            if [ "$GITHUB_REF_NAME" = "$MAIN_BRANCH" ]; then
              zlayer ship
            else
              zlayer ship --preview="$GITHUB_REF_NAME"
            fi | tee "$RUNNER_TEMP/urls"
            echo "url=$(grep -Em1 '^https?://' "$RUNNER_TEMP/urls")" >> "$GITHUB_OUTPUT"
  remove:
    if: github.event_name == 'delete' && github.event.ref_type == 'branch'
    runs-on: ubuntu-latest
    steps:
      - uses: OWNER/zlayer@v{version}
        env:
          BRANCH: ${{{{ github.event.ref }}}}
        with:
          server: {server}
          deployment: {deployment}
          run: zlayer down {deployment} --preview="$BRANCH"
"""
# GitLab starts the job of `on_stop` when the branch is deleted, if both jobs have the same rule and stage.
_GITLAB_PREVIEWS = """\
.zlayer {deployment}:
  stage: deploy
  image: docker:cli
  id_tokens:
    ZLAYER_ID_TOKEN: {{aud: {audience}}}
  variables:
    ZLAYER_SERVER: {server}
    ZLAYER_DEPLOYMENT: {deployment}
  resource_group: {deployment}/$CI_COMMIT_REF_SLUG
  environment:
    name: {deployment}/$CI_COMMIT_REF_SLUG
  before_script:
    - apk add pipx
    - zlayer() {{ pipx run --spec CLIENT zlayer "$@"; }}  # CLIENT: address of the wheel zlayer_client
deploy {deployment}:
  extends: .zlayer {deployment}
  services: [docker:dind]
  script:
    - zlayer ship > /tmp/urls
    - echo "APP_URL=$(grep -Em1 '^https?://' /tmp/urls)" | tee url.env
  artifacts:
    reports: {{dotenv: url.env}}
  environment:
    url: $APP_URL
  rules:
    - if: $CI_COMMIT_BRANCH == {branch}
preview {deployment}:
  extends: deploy {deployment}
  script:
    - zlayer ship --preview="$CI_COMMIT_BRANCH" > /tmp/urls
    - echo "APP_URL=$(grep -Em1 '^https?://' /tmp/urls)" | tee url.env
  environment:
    on_stop: remove preview {deployment}
  rules:
    - if: $CI_COMMIT_BRANCH && $CI_COMMIT_BRANCH != {branch}
remove preview {deployment}:
  extends: .zlayer {deployment}
  variables: {{GIT_STRATEGY: none}}
  script:
    - zlayer down {deployment} --preview="$CI_COMMIT_BRANCH"
  environment:
    action: stop
  rules:
    - if: $CI_COMMIT_BRANCH && $CI_COMMIT_BRANCH != {branch}
      when: manual
      allow_failure: true
"""
_FILES = {"github": ".github/workflows/deploy.yml", "gitlab": ".gitlab-ci.yml"}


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
@click.argument("repository", metavar="OWNER/NAME")
@click.option("--deployment", required=True, metavar="NAME", help="The deployment that the jobs may deploy.")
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
) -> None:
    """Let the CI jobs of a repository's branch deploy, and print the job's definition.

    Only the definition goes to standard output. It contains no secret. Jobs of pull requests are always refused; jobs
    of other events that outsiders can cause need --event.

    \b
    Examples:
      zlayer access trust add github acme/shop --deployment shop --branch main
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
    client = connect()
    created = client.send("POST", _PATH, request, NewTrust)
    if created.places:
        created = msgspec.structs.replace(created, places=api_places_from_here(created.places, client.transport.where))
    else:
        click.echo(
            "The CI cannot reach the API yet. On a server, write `api_listen: 0.0.0.0` into /etc/zlayer/config.yaml, "
            "type `systemctl reload zlayer`, and open port 3669/tcp in the firewalls. Then repeat this command, which "
            f"replaces {_PLACEHOLDER} below.",
            err=True,
        )
    for event in created.rule.events:
        click.echo(
            f"warning: outsiders may be able to cause {event}. The job must check what started it, and run no code of "
            "a fork: docs/ci.md",
            err=True,
        )
    file = f".github/workflows/{created.rule.workflow}" if workflow else _FILES[provider]
    click.echo(f"Put this into {file}. The rule's id: {created.rule.id}", err=True)
    click.echo(job_definition(created), nl=False)


def job_definition(created: NewTrust) -> str:
    """Return the YAML text of the CI job for a new rule."""
    server = Invitation(hosts=created.places, ca_fingerprint=created.ca_fingerprint, token="", cluster=created.cluster)
    github, gitlab = (_GITHUB_PREVIEWS, _GITLAB_PREVIEWS) if created.rule.previews else (_GITHUB, _GITLAB)
    return (github if created.rule.provider == "github" else gitlab).format(
        deployment=created.rule.deployment,
        branch=json.dumps(created.rule.branch, ensure_ascii=False),  # a YAML string, whatever the branch is called
        audience=json.dumps(ci_audience(created.cluster)),
        server=write_invitation(server) if created.places else _PLACEHOLDER,
        version=__version__,
    )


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
