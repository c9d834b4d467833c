"""The definitions of CI jobs that `zlayer access trust add` prints."""

import json
import shlex
import textwrap
from collections.abc import Collection

import click

from zlayer import __version__
from zlayer.client.invitation import Invitation, write_invitation
from zlayer.model.security.access import NewTrust, ci_audience

PLACEHOLDER = "zlc…"  # in place of the server's code while the API is not open
FILES = {"github": ".github/workflows/deploy.yml", "gitlab": ".gitlab-ci.yml"}

_CHECKOUT = "actions/checkout@v6"
_RUNNERS = {"amd64": "ubuntu-latest", "arm64": "ubuntu-24.04-arm"}
_EMULATION = "      - uses: docker/setup-qemu-action@v4  # the cluster has nodes with another processor\n"
_GITHUB = """\
name: deploy {deployment}
# The server keeps .env and the passwords of the last deploy, so this job needs no copy of them
on:
  push:
    branches: [{branch}]
permissions: {{id-token: write, contents: read}}
concurrency: deploy-{deployment}
jobs:
  deploy:
    runs-on: {runner}
    steps:
      - uses: {checkout}
        with: {{submodules: recursive, lfs: true}}
{emulation}{ship}"""
_GITLAB = """\
deploy {deployment}:
  # The server keeps .env and the passwords of the last deploy, so this job needs no copy of them
  image: docker:cli
  services: [docker:dind]
  id_tokens:
    ZLAYER_ID_TOKEN: {{aud: {audience}}}
  variables:
    ZLAYER_SERVER: {server}
    ZLAYER_DEPLOYMENT: {deployment}
    GIT_SUBMODULE_STRATEGY: recursive
  script:
    - apk add pipx
    - pipx run --spec {client} zlayer ship{remark}
  rules:
    - if: $CI_COMMIT_BRANCH == {branch}
"""
# Nobody has read the new packages in the branch of a bot, which would run with the previews' secrets and data.
# A run for `delete` has the ref of the default branch. In its group, it would cancel a waiting deploy of production.
_GITHUB_PREVIEWS = """\
name: deploy {deployment}
on:
  push:
    branches: ["**", "!dependabot/**", "!renovate/**", "!gh-readonly-queue/**"]
  delete:
permissions: {{id-token: write, contents: read}}
concurrency: deploy-{deployment}-${{{{ github.event_name == 'delete' && github.event.ref || github.ref_name }}}}
jobs:
  deploy:
    if: github.event_name == 'push' && !github.event.deleted
    runs-on: {runner}
    environment:
      name: {deployment}/${{{{ github.ref_name }}}}
      url: ${{{{ steps.ship.outputs.url }}}}
    steps:
      - uses: {checkout}
        with: {{submodules: recursive, lfs: true}}
{emulation}{ship}  remove:
    if: github.event_name == 'delete' && github.event.ref_type == 'branch'
    runs-on: ubuntu-latest
    steps:
{remove}"""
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
    - zlayer() {{ pipx run --spec {client} zlayer "$@"; }}{remark}
deploy {deployment}:
  extends: .zlayer {deployment}
  services: [docker:dind]
  variables: {{GIT_SUBMODULE_STRATEGY: recursive}}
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
    - if: $CI_COMMIT_BRANCH && $CI_COMMIT_BRANCH != {branch} && $CI_COMMIT_BRANCH !~ /^(dependabot|renovate)\\//
remove preview {deployment}:
  extends: .zlayer {deployment}
  variables: {{GIT_STRATEGY: none}}
  script:
{clone}    - zlayer down {deployment} --preview="$CI_COMMIT_BRANCH"
  environment:
    action: stop
  rules:
    - if: $CI_COMMIT_BRANCH && $CI_COMMIT_BRANCH != {branch} && $CI_COMMIT_BRANCH !~ /^(dependabot|renovate)\\//
      when: manual
      allow_failure: true
"""
_SHIP_BRANCH = """\
if [ "$GITHUB_REF_NAME" = "$MAIN_BRANCH" ]; then
  zlayer ship
else
  zlayer ship --preview="$GITHUB_REF_NAME"
fi | tee "$RUNNER_TEMP/urls"
echo "url=$(grep -Em1 '^https?://' "$RUNNER_TEMP/urls")" >> "$GITHUB_OUTPUT"
"""
# The branch of a preview is deleted by then, so the wheel comes from the default branch
_CLONE = '    - git clone --depth 1 "$CI_REPOSITORY_URL" /tmp/app && cd /tmp/app\n'


def job_definition(created: NewTrust, client: str = "", processors: Collection[str] = ("amd64",)) -> str:
    """Return the YAML text of the CI job for a new rule. `client`: what pipx installs; empty: the user completes the
    text, which then has zlayer's action for GitHub. `processors`: of the cluster's nodes."""
    rule, is_wheel = created.rule, client.endswith(".whl")
    place = Invitation(hosts=created.places, ca_fingerprint=created.ca_fingerprint, token="", cluster=created.cluster)
    server = write_invitation(place) if created.places else PLACEHOLDER
    branch = json.dumps(rule.branch, ensure_ascii=False)  # a YAML string, whatever the branch is called
    inputs = {"server": server, "deployment": rule.deployment}
    ship = _github_steps(client, inputs, {}, "")
    if rule.previews:
        ship = _github_steps(client, inputs, {"MAIN_BRANCH": branch}, _SHIP_BRANCH, step_id="ship")
    down = f'zlayer down {rule.deployment} --preview="$BRANCH"'
    remove = _github_steps(client, inputs, {"BRANCH": "${{ github.event.ref }}"}, down)
    github, gitlab = (_GITHUB_PREVIEWS, _GITLAB_PREVIEWS) if rule.previews else (_GITHUB, _GITLAB)
    return (github if rule.provider == "github" else gitlab).format(
        **inputs,
        branch=branch,
        audience=json.dumps(ci_audience(created.cluster)),
        ship=ship,
        remove=f"      - uses: {_CHECKOUT}\n" * is_wheel + remove,
        checkout=_CHECKOUT,
        runner=_RUNNERS["amd64" if "amd64" in processors else "arm64"],
        emulation=_EMULATION if len(processors) > 1 else "",
        client=shlex.quote(client) if client else "CLIENT",
        remark="" if client else "  # CLIENT: address of the wheel zlayer_client",
        clone=_CLONE * is_wheel,
    )


def warn_of_events(created: NewTrust) -> None:
    """Print a warning for each event of the rule that needs no write access to the repository."""
    for event in created.rule.events:
        click.echo(
            f"warning: outsiders may be able to cause {event}. The job must check what started it, and run no code of "
            "a fork: docs/ci.md",
            err=True,
        )


def _github_steps(client: str, inputs: dict[str, str], env: dict[str, str], script: str, step_id: str = "") -> str:
    """Return the steps that install the client and run a script; empty: `zlayer ship`."""
    run = f"run: |\n{textwrap.indent(script, '  ')}".rstrip() if "\n" in script else f"run: {script or 'zlayer ship'}"
    if client:
        env = {f"ZLAYER_{name.upper()}": value for name, value in inputs.items()} | env
        steps, last = f"- run: pipx install {shlex.quote(client)}\n- shell: bash\n", run  # bash: with pipefail
    else:
        steps = f"- uses: OWNER/zlayer@v{__version__}  # OWNER: where zlayer's repository is\n"
        last = _write_map("with", inputs) + textwrap.indent(run if script else "", "  ")
    keys = (f"id: {step_id}\n" if step_id else "") + (_write_map("env", env) if env else "") + last
    return textwrap.indent(steps + textwrap.indent(keys.rstrip() + "\n", "  "), " " * 6)


def _write_map(key: str, values: dict[str, str]) -> str:
    return f"{key}:\n" + "".join(f"  {name}: {value}\n" for name, value in values.items())
