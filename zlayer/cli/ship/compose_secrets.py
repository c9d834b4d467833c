"""Stores the passwords of a compose project as secrets, so that its deployment file only refers to them."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from urllib.parse import quote

import click
import msgspec

from zlayer.cli.app.plan import print_plan, request_plan, show_plan
from zlayer.cli.exit import CHANGES
from zlayer.cli.ship.source import FILE, Source
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import ConflictError, ZlayerError
from zlayer.model.api import DeployRequest
from zlayer.model.security.secrets import EVERYONE, SecretRequest, SecretView

PATH = "/api/v1/secrets"
_NOT_ALLOWED = "warning: only a key with the role operator and without --deployment may store secrets, so "


class ComposeSecrets:
    """The passwords of one project. `values`: by the secret's name."""

    def __init__(self, client: ApiClient, deployment: str, values: Mapping[str, str]) -> None:
        self._client = client
        self._deployment = deployment
        self._values = values
        self._created: list[str] = []
        self._used: set[str] = set()  # by a running service

    def create_missing(self) -> bool:
        """Store the secrets that do not exist, without which the node refuses the file. Return False if the caller may
        not store secrets.

        Raises ConflictError if a name belongs to another deployment, and ApiError.
        """
        try:
            for name in self._find_missing():
                self._store(name)
                self._created.append(name)
        except ApiError as exc:
            if exc.status != HTTPStatus.FORBIDDEN:
                raise
            self._values = {}
            return False
        return True

    def are_stored(self) -> bool:
        """Return whether all secrets exist, as far as the caller may know. Raises ConflictError, ApiError."""
        try:
            return not self._find_missing()
        except ApiError as exc:
            if exc.status != HTTPStatus.FORBIDDEN:
                raise
            return False

    def _find_missing(self) -> list[str]:
        """Return the names of the secrets that do not exist. Raises ConflictError, ApiError."""
        stored = {view.name: view for view in self._client.get(PATH, list[SecretView])} if self._values else {}
        for name in sorted(stored.keys() & self._values.keys()):
            if [user.lower() for user in stored[name].may_use] != [self._deployment.lower()]:
                raise _refuse_shared(stored[name], self._deployment)
        self._used = {name for name, view in stored.items() if view.used_by}
        return [name for name in self._values if name not in stored]

    def update_existing(self, *, is_used_kept: bool = False) -> bool:
        """Store the values of the secrets that existed. Return whether that has updated running services.

        Call it as late as possible: a failed build must not change them. `is_used_kept`: do not change the secrets
        of running services. Raises ApiError.
        """
        names = [name for name in self._values if not (is_used_kept and name in self._used)]
        views = [self._store(name) for name in names if name not in self._created]
        if changed := [*self._created, *(view.name for view in views if view.is_changed)]:
            click.echo(f"stored    secrets {', '.join(changed)}", err=True)
        return any(view.is_changed and view.used_by for view in views)

    @contextmanager
    def removed_on_failure(self) -> Iterator[None]:
        """Remove the secrets that the block has created, if it fails."""
        try:
            yield
        except BaseException:
            for name in self._created:
                with suppress(ZlayerError):  # the block's own error is the one to report
                    self._client.raw("DELETE", f"{PATH}/{quote(name)}")
            raise

    def _store(self, name: str) -> SecretView:
        body = SecretRequest(text=self._values[name], grant=(self._deployment,))
        return self._client.send("PUT", f"{PATH}/{quote(name)}", body, SecretView)


def _refuse_shared(secret: SecretView, deployment: str) -> ConflictError:
    """Return the error for a secret that is not granted to `deployment` alone."""
    name, others = secret.name, [user for user in secret.may_use if user.lower() != deployment.lower()]
    what = f"there is a secret {name} already, which is not only for {deployment}"
    if len(others) == len(secret.may_use):
        return ConflictError(
            what,
            why="ship would store a password of the compose file under this name",
            fix=f"if nothing needs it: zlayer secret rm {name}; or, for a new project, write another `deployment` in "
            f"{FILE}, or without that file another `name:` in the compose file",
        )
    grantees = (" ".join(user for user in others if user != EVERYONE), "--all" * (EVERYONE in others))
    fix = "; ".join(f"zlayer secret grant {name} {one} --revoke" for one in grantees if one)
    if any(not user.lower().startswith(f"{deployment.lower()}/") for user in secret.used_by):
        fix += "  # after you have removed the secret from their services, or their previews by `zlayer down`"
    readers = ", ".join("all deployments" if user == EVERYONE else user for user in others)
    return ConflictError(what, why=f"{readers} could read the password that ship stores under this name", fix=fix)


def with_stored_secrets(
    client: ApiClient, source: Source, secrets: ComposeSecrets, make_request: Callable[[Source], DeployRequest]
) -> Source:
    """Store the missing secrets, and return the file to deploy: that with the passwords if the caller may not store
    them, and no other user has. Raises ConflictError, ApiError."""
    if secrets.create_missing() or source.with_passwords is None:
        return source
    if _has_secrets(client, source, make_request):
        click.echo(f"{_NOT_ALLOWED}changed passwords are not deployed", err=True)
        return source
    if 0 < len(source.new_secrets) < len(source.secrets):
        raise ConflictError(
            f"this key may not store the new password{'s' * (len(source.new_secrets) > 1)} of the project",
            why="without secrets, the stored passwords would become variables, too, which every reader sees",
            fix="deploy once with a key of the role operator, or let it type: "
            + "; ".join(f"zlayer secret set {name} --grant {source.secret_owner}" for name in source.new_secrets),
        )
    click.echo(f"{_NOT_ALLOWED}the passwords are in the deployment's variables", err=True)
    return source.with_passwords


def print_project_plan(
    client: ApiClient,
    source: Source,
    secrets: ComposeSecrets,
    make_request: Callable[[Source], DeployRequest],
    output: str = "text",
) -> int:
    """Print the plan without storing a secret, and return the exit code."""
    if secrets.are_stored() or _has_secrets(client, source, make_request):
        if source.secrets:
            click.echo("passwords are not compared", err=True)
        return print_plan(client, make_request(source), output)
    if source.needs.secret_files or (source.with_passwords or source).needs.commands != source.needs.commands:
        click.echo("the node checks the file when the secrets are stored", err=output != "text")
    else:  # the node refuses references to missing secrets, and a plan could show the passwords
        plan = request_plan(client, make_request(source.with_passwords or source))
        show_plan(msgspec.structs.replace(plan, fields=(), is_changed=True), output)
        click.echo("the node accepts the file", err=output != "text")
    return CHANGES


def _has_secrets(client: ApiClient, source: Source, make_request: Callable[[Source], DeployRequest]) -> bool:
    """Return whether the deployment may use all secrets, which the caller may be unable to list."""
    try:
        client.raw("POST", "/api/v1/plan", body=make_request(source))
    except ApiError as exc:
        return not any(name in f"{exc} {exc.details}" for name in source.secrets)
    return True
