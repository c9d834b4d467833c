"""The one path from a deployment file to a revision: plan, confirm, build, send, submit.

`ship`, `deploy`, `plan` and `Client.deploy` all take it. Only the last request changes the deployment or its secrets.
"""

import os
import re
import time
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlayer.cli.app.consent import Consent
from zlayer.cli.app.deploy_request import print_mistakes, request_plan
from zlayer.cli.repo.ship_hooks import current_hooks
from zlayer.cli.ship.deployed import Deployed, read_deployed
from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.dialog import ASKING, Dialog
from zlayer.cli.ship.files_at_risk import OfferToKeep, settle_files
from zlayer.cli.ship.git_note import git_note, is_behind, name_project
from zlayer.cli.ship.mounts.kept_files import KeptFiles
from zlayer.cli.ship.older_servers import SeparateSecrets
from zlayer.cli.ship.plan_summary import describe_changes, name_secrets
from zlayer.cli.ship.reading import read_file
from zlayer.cli.ship.repository import find_outside, find_root
from zlayer.client.api_client import ApiClient, deployment_path
from zlayer.client.deploy import may_back_up
from zlayer.errors import ConflictError
from zlayer.model.api import DeploymentDetails, DeployRequest
from zlayer.model.deployment import Deployment
from zlayer.model.origins import Origins, short_hash
from zlayer.model.plan import PlanView
from zlayer.model.storage.written_data import find_database
from zlayer.spec.reference import built_image_name

if TYPE_CHECKING:
    from zlayer.cli.ship.source_files import SourceFiles
    from zlayer.cli.ship.static.sites import Sites

Build = Callable[[Source], Mapping[str, str]]  # builds and sends the images, and returns their names by service

_LOCAL_FILES = re.compile(r"static|\bsource\b")
_NOT_ALLOWED = "warning: only a key with the role operator and without --deployment may store secrets, so "


class Delivery:
    """One deploy. All methods raise ZlayerError. `submitted_at`: when the last request was sent (monotonic)."""

    def __init__(
        self,
        client: ApiClient,
        source: Source,
        dialog: Dialog = ASKING,
        *,
        build: Build | None = None,
        images_from: str = "",
        allows_machine: bool = False,
    ) -> None:
        """Read the project's files. `build` None: images keep their names. `images_from`: see `DeployRequest`."""
        self._client, self._dialog, self._build = client, dialog, None if images_from else build
        self._is_project = build is not None or bool(source.compose_files)
        self._separate: SeparateSecrets | None = None
        self._files: SourceFiles | None = None
        self.sites: Sites | None = None
        self.submitted_at = 0.0
        # The server reports the mistakes of other files, whose fields may be newer than this client
        spec = source.parsed.deployment if self._is_project or _LOCAL_FILES.search(source.text) else None
        self._deployed = source.deployed or Deployed()
        if spec is not None and source.deployed is None:
            self._deployed = read_deployed(client, spec.base or spec.name, source.environment, source.branch)
        self.source, self._secrets = self._choose_secrets(source)
        self._hashes = {name: short_hash(name, one) for name, one in self._secrets.items() if name in source.withheld}
        self._secrets = {name: one for name, one in self._secrets.items() if name not in source.withheld}
        builds = {name: one.image.build for name, one in spec.services.items()} if spec is not None else {}
        self._builds = {name: one for name, one in builds.items() if one is not None and self._build is not None}
        self._contexts = find_outside(source.folder, {name: one.context for name, one in self._builds.items()})
        self._has_passwords = self.source is not source
        self._commit = git_note(source.folder, source.files if source.made_from else ()) if self._is_project else ""
        self._request = replace(
            self.source.request(is_remote=client.is_remote),
            note=self._commit if build is not None else "",
            images_from=images_from,
            allows_machine=allows_machine,
        )
        self._origins = self.source.values.origins if self.source.values is not None else Origins()
        if spec is not None:
            self._check_checkout()
            self._add_images(spec)
        if self._deployed.keeps_origins:
            self._add_origins()

    def plan(self) -> PlanView:
        """Return what the deploy would change, and print the summary for a project."""
        if self._separate is not None and self._separate.missing:
            revision, notes = (
                int(bool(self._deployed.view.spec)),
                ("the node checks the file when the secrets are stored",),
            )
            name = self.source.parse().name
            revision = revision and self._client.get(deployment_path(name), DeploymentDetails).revision
            return PlanView(
                deployment=name, revision=revision, next_revision=revision + 1, is_changed=True, notes=notes
            )
        request = replace(self._request, secret_hashes=self._hashes if self._deployed.keeps_origins else {})
        plan = request_plan(self._client, request, is_quiet=self._dialog.is_quiet)
        for name, refusal in self.source.withheld.items():
            if plan.secrets.get(name) == "changed":
                raise refusal
        for name, variable in self.source.doubtful.items():
            if plan.secrets.get(name) == "changed":
                raise ConflictError(
                    f"the secret {name} would get another value",
                    why=f"it may have the value of {variable}, which is missing here",
                    fix=f"deploy once from a machine that has {variable}; or: zlayer secret set {name}",
                )
        if self._is_project:
            self._print_summary(plan)
        return replace(plan, fields=()) if self._has_passwords else plan

    def deploy(self, *, upgrades_data: bool = False, offer_to_keep: OfferToKeep = lambda _: None) -> DeploymentDetails:
        """Take all steps, and return when the server has accepted the revision."""
        self._confirm_contexts()
        consent, plan, printed = Consent(self._client, self._dialog), None, list[str]()
        with nullcontext() if self._separate is None else self._separate.created(self._secrets):
            if self._is_project or self._dialog.can_ask:
                plan = self.plan()
                consent.revision = current_hooks().review(self.source, plan)
                self._confirm_project(plan)
                plan, printed = self._review_files(plan, offer_to_keep)
                consent.review(plan, name_secrets(plan, self.source, "changed"))
                # Only what the plan has shown is stored, also if another value has changed by the end of the build
                shown = {name: self._secrets[name] for name, change in plan.secrets.items() if change != "superseded"}
                self._request = replace(self._request, secrets=shown)
            if self._files is not None and self._files.foreign_files and self._dialog.can_ask:
                self._dialog.confirm("Replace the server's files that git ignores with yours?")
            if self._files is not None and (names := ", ".join(self._files.foreign_databases)):
                self._dialog.confirm(
                    f"The server got {names} from another checkout; to keep that, write it into .zlayerignore. "
                    "Replace it by your database, unless the app has changed it?"
                )
            request = replace(self.send(plan), upgrades_data=upgrades_data)
            self.submitted_at, stored = time.monotonic(), self._store_separately()
            consent.revision = None if stored else consent.revision  # a changed secret has made a revision
            for seed in request_plan(self._client, request).waits_for if request.branch else ():
                self._dialog.say(f"waiting   for {seed}")
            with print_mistakes(request, is_quiet=self._dialog.is_quiet):
                accepted = consent.deploy(request, self._name_backed_up(request))
        if request.secrets:
            self._dialog.say(f"stored    secrets {', '.join(request.secrets)}")
        warnings = tuple(warning for warning in accepted.warnings if warning not in printed)
        return replace(accepted, is_changed=accepted.is_changed or stored, warnings=warnings)

    def send(self, plan: PlanView | None = None) -> DeployRequest:
        """Build the images, send what the server lacks, and return the request that deploys them."""
        try:
            built = {} if self._build is None else self._build(self.source)
            if self.sites is not None:
                self.sites.send(self._client)
            if self._files is not None and any(self._files.names.values()):
                plan = plan or request_plan(self._client, self._request, is_quiet=self._dialog.is_quiet)
                self._files.send(self._client, plan.unsent)
        except KeyboardInterrupt:
            self._dialog.say("")
            self._dialog.say("stopped; nothing was deployed")
            raise
        self._add_givers(plan)
        return replace(self._request, built={**self._request.built, **built})

    def _name_backed_up(self, request: DeployRequest) -> str:
        """Return the deployment's name if the request may wait for backups that the user should see; else ""."""
        spec = self.source.parsed.deployment if may_back_up(request) and not self._dialog.is_quiet else None
        return spec.name if spec is not None and any(one.update.backup for one in spec.services.values()) else ""

    def _choose_secrets(self, source: Source) -> tuple[Source, Mapping[str, str]]:
        """Return the file to deploy and the secrets to store. The file has the passwords themselves if the caller may
        not store them, and no other user has."""
        if not source.secrets or source.with_passwords is None:
            return source, {}
        view = self._deployed.view
        may_store, missing = view.may_store_secrets, [name for name in source.secrets if name not in view.secrets]
        if not self._deployed.keeps_origins:
            separate = SeparateSecrets(self._client, source)
            may_store, missing, self._separate = (
                separate.may_store,
                separate.missing,
                separate if separate.may_store else None,
            )
        if may_store:
            return source, source.secrets
        if not missing:
            why = "this key can neither compare nor store secrets, so any changed passwords are not deployed"
            self._dialog.say(f"kept      the server's {', '.join(source.secrets)}: {why}")
            return source, {}
        recorded = str(source.values.origins) if source.values is not None else ""
        if any(map(self._deployed.uses_secret, (*source.secrets, *(one for one in view.secrets if one in recorded)))):
            raise ConflictError(
                f"this key may not store the new password{'s' * (len(missing) > 1)} of the project",
                why="without secrets, the stored passwords would become variables, too, which every reader sees",
                fix="deploy once with a key of the role operator, or let it type: "
                + "; ".join(f"zlayer secret set {name} --grant {source.parse().grantee}" for name in missing),
            )
        self._dialog.say(f"{_NOT_ALLOWED}the passwords are in the deployment's variables")
        return source.with_passwords(), {}

    def _store_separately(self) -> bool:
        """Give an older server the secrets, and return whether one has changed."""
        if self._separate is None:
            return False
        values = {name: value for name, value in self._secrets.items() if name not in self.source.doubtful}
        # Only a database refuses a value, so its passwords are first: a refusal should change nothing
        services = self.source.parse().services.values()
        first = {name for service in services if find_database(service) for name in service.secret_places}
        if stored := self._separate.update(dict(sorted(values.items(), key=lambda pair: pair[0] not in first))):
            self._dialog.say(f"stored    secrets {', '.join(stored)}")
        return bool(stored)

    def _check_checkout(self) -> None:
        from zlayer.cli.ship.incomplete_checkout import Checkout  # slow to import

        last, has_sites = self._deployed.view.origins or Origins(), not self._request.images_from
        checkout = Checkout(self.source, last, self._dialog, builds=self._build is not None, has_sites=has_sites)
        self._origins = replace(self._origins, fetched=checkout.check_fetched(), public=checkout.check_public())

    def _add_images(self, spec: Deployment) -> None:
        """Name the images of builds, static sites and mounted paths. Those of builds have no tag yet."""
        from zlayer.cli.ship.source_files import SourceFiles
        from zlayer.cli.ship.static.sites import Sites  # slow to import, and few deployment files need them

        services = spec.services.values() if self._build is not None else ()
        built = {one.name: built_image_name(spec.name, one.name, "") for one in services if one.image.build}
        if not self._request.images_from:
            self.sites = Sites(spec, self.source.folder, self.source.path, self._dialog)
            built |= self.sites.names
        values = self.source.values
        running = KeptFiles(
            self._client, spec, self._deployed, *((values.incomplete, values.kept_files) if values else ())
        )
        self._files = SourceFiles(spec, self.source.folder, self._dialog, running)
        self._request = replace(self._request, built=built, sent=self._files.names)

    def _add_origins(self) -> None:
        view, values, files = self._deployed.view, self.source.values, self._files
        own_files = {*(values.origins.own_files if values else ()), *(files.production.own if files else ())}
        root = find_root(self.source.folder)
        contexts = {short_hash(os.path.relpath(path, root)) for path in self._contexts.values()}
        stated = self.source.stated_ports
        origins = replace(
            self._origins,
            own_files=tuple(sorted(own_files)),
            contexts=tuple(sorted(contexts.union((view.origins or Origins()).contexts))),
            guesses=self.source.guesses or (view.origins or Origins()).guesses,
            guards_databases=self.source.guards_databases(self._deployed),
            stated_ports=(view.origins or Origins()).stated_ports if stated is None else stated,
            paths=files.records if files is not None else {},
            project=name_project(self.source.folder) if values is not None else (),
        )
        has_kept = (values is not None and (values.kept_files or values.kept_secrets)) or (files and files.kept)
        # A sender who may lack a source, and cannot compare secrets, must not record that there is none
        is_unsure = self._deployed.origins is None and self.source.doubtful and not (self._secrets or self._hashes)
        self._request = replace(
            self._request,
            secrets=dict(self._secrets),
            origins=None if is_unsure else origins,
            began_at=view.now,
            kept_from=(view.origins or Origins()).fingerprint if has_kept else "",
        )

    def _add_givers(self, plan: PlanView | None) -> None:
        if self.source.values is None or (origins := self._request.origins) is None:
            return
        from zlayer.cli.ship.values.kept_values import record_givers  # slow to import
        from zlayer.cli.ship.values.values_core import without_new_slices

        changed = [name for name in plan.secrets if plan.secrets[name] == "changed"] if plan is not None else ()
        givers = record_givers(self.source, self._deployed, changed)
        if origins.insertions is not None:
            unsent = self.source.secrets.keys() - self._secrets.keys() - self._hashes.keys()
            unsent |= {name for name, change in (plan.secrets if plan else {}).items() if change == "superseded"}
            before = (self._deployed.origins or Origins()).insertions
            origins = replace(origins, insertions=without_new_slices(origins.insertions, before, unsent))
        self._request = replace(self._request, origins=replace(origins, givers=givers))

    def _print_summary(self, plan: PlanView) -> None:
        server = self._client.transport.where if self._client.is_remote else "this machine"
        self._dialog.say(f"target    {plan.deployment} on {server}" + f", commit {self._commit}" * bool(self._commit))
        running = self._deployed.view.note
        if self._commit and not self.source.branch and is_behind(self.source.folder, running):
            self._dialog.say(f"warning: the server runs commit {running}, which yours does not contain. Try: git pull")
        for line in describe_changes(
            plan, self.source, self._request.sent, self._files.kept if self._files is not None else {}
        ):
            self._dialog.say(line)
        if self._separate is not None:
            self._dialog.say("passwords are not compared")

    def _review_files(self, plan: PlanView, offer_to_keep: OfferToKeep) -> tuple[PlanView, list[str]]:
        """Ask, stop or warn before a build if the deploy deletes data outside of volumes. Return the plan without the
        files that the user has given up, and the printed warnings."""
        if not self._dialog.is_quiet:  # a Python program gets the server's own refusal later
            dockerfiles = {name: build.file or "" for name, build in self._builds.items()}
            plan = settle_files(plan, dockerfiles, self._dialog, offer_to_keep)
        warnings = [f"{risk.what}; {risk.fix}" for risk in plan.files] if self._builds else []
        for warning in warnings:
            self._dialog.say(f"warning: {warning}")
        return plan, warnings

    def _confirm_contexts(self) -> None:
        if not self._contexts:
            return
        from zlayer.cli.ship.outside_files import OutsideFiles  # slow to import

        outside = OutsideFiles(self.source.folder, self._client, self.source.environment, self._deployed, self._dialog)
        for name, context in self._contexts.items():
            outside.check_context(name, context, self._builds[name].file or "Dockerfile")

    def _confirm_project(self, plan: PlanView) -> None:
        """Ask before a compose file replaces the services of another project whose folder has the same name. A
        script is only warned, unless that project has data or secrets at stake."""
        source, running = self.source, self._deployed.services
        if source.made_from is None or self._build is not None or not running.keys() - source.parse().services.keys():
            return
        known = (self._deployed.view.origins or Origins()).project
        is_other = (
            set(known).isdisjoint(name_project(source.folder))
            if known
            else running.keys().isdisjoint(source.parse().services)
        )
        folder = source.made_from.resolve().parent.name.lower()
        if is_other and re.findall("[a-z0-9]+", folder) == re.findall("[a-z0-9]+", plan.deployment):
            text = f"a deployment {plan.deployment} already, from another folder"
            has_data = "changed" in plan.secrets.values() or any("name" in one for _, one in self._deployed.mounts)
            if self._dialog.can_ask or (known and has_data) or any(loss.kind == "volume" for loss in plan.losses):
                self._dialog.confirm(f"There is {text}. Replace it?")
            else:
                self._dialog.say(f"warning: there is {text}. It is replaced")


def deploy_quietly(
    client: ApiClient, file: Path, content: bytes, environment: str, *, accepts_losses: bool, upgrades_data: bool
) -> DeploymentDetails:
    """Deploy a file for a Python program, without output or questions."""
    dialog = Dialog(yes=accepts_losses, is_quiet=True)
    source = read_file(file, client, environment, dialog, content)
    return Delivery(client, source, dialog).deploy(upgrades_data=upgrades_data)
