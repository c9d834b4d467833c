"""The first ship of an app with a Dockerfile: offers the workers and the data that its other files declare."""

import posixpath
import re
import secrets
from collections.abc import Iterator, Sequence

from zlayer.base.files import decode_text
from zlayer.cli.ship.apps.first_ship import add_secrets, describe_endpoints, read_values
from zlayer.cli.ship.apps.folder import AppFolder
from zlayer.cli.ship.apps.kept_guesses import keeps_guesses, record_guesses
from zlayer.cli.ship.deployed import Deployed, read_deployed
from zlayer.cli.ship.deployment_file import FILE, OWN_IMAGE_HEADER, Source
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.volumes.kept_volumes import read_mounted
from zlayer.convert import deployment_name
from zlayer.convert.apps.deployment_text import write_deployment
from zlayer.convert.apps.findings import RELEASE, WEB, Runtime
from zlayer.convert.apps.layout import Layout, Part
from zlayer.convert.apps.own_image import list_keys, read_own_image, with_signing_key
from zlayer.convert.apps.plan import Plan, plan_apps
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.report import describe_plan
from zlayer.convert.apps.storage import ENGINES
from zlayer.convert.apps.values import Values
from zlayer.convert.apps.variables import name_secret
from zlayer.convert.dockerfile import read_stages
from zlayer.errors import InvalidError, SpecError
from zlayer.model.storage.data_files_core import SQLITE_SUFFIXES
from zlayer.model.storage.mounted_volumes import MountedVolume

_SQL_SERVICE = ENGINES["postgres"].service  # also that of MySQL
# The files of a tool for migrations, how a script calls that tool, and the words of its usual command
_MIGRATIONS = (
    (r"^alembic\.ini$", r"alembic\b.*\bupgrade", "alembic, upgrade, head"),
    (r"^manage\.py$", r"manage\.py\b.*\bmigrate", "python, manage.py, migrate"),
    (r"^prisma/migrations/", r"prisma\b.*\b(migrate\W+deploy|db\W+push)", "npx, prisma, migrate, deploy"),
)


def offer_declared(reading: Reading, port: int, stated: Sequence[int]) -> Source | tuple[str, ...]:
    """Return the project with all that it declares, if a user at a terminal wants that; else warnings that name what is
    unused. `stated`: the ports of `EXPOSE`. Raises ZlayerError."""
    file, client, dialog = reading.file, reading.client, reading.dialog
    stages = read_stages(decode_text(file.read_bytes(), errors="replace"))
    path = file.absolute().parent.resolve()
    name = deployment_name(path.name)
    deployed = Deployed() if client is None else read_deployed(client, name, "", "")
    try:
        folder = AppFolder(path)
        folder.project.keeps_guesses = keeps_guesses(deployed)
        runtime = read_own_image(folder.project, file.name, stages, port)
        runtime = with_signing_key(folder.project, runtime, name, deployed.view.secrets)
        layout = Layout(Part(folder.project, "", runtime))
        unasked = plan_apps(layout, lambda _: Values(name, {}, (), lambda _: False, lambda _: False))
    except (InvalidError, SpecError) as exc:  # the Dockerfile alone is enough for one service
        return (f"warning: only {file.name} is used: {exc.what}",)
    if not (declared := ", ".join(_list_declared(unasked, file.name))):
        return ()
    volumes = read_mounted(client, name).volumes if client is not None and unasked.databases else ()
    stored = {mount.service for volume in volumes for mount in volume.mounts}
    is_new_database = _SQL_SERVICE in unasked.databases.keys() - stored - deployed.services.keys()
    sqlite = _list_sqlite_files(volumes) if is_new_database else []
    loss = _describe_unused_rows(name, unasked, sqlite) if is_new_database and (sqlite or deployed.is_running) else ""
    # A fresh checkout keeps the database that a user has accepted
    is_accepted = not stored.isdisjoint(unasked.databases) and not sqlite
    if not (dialog.can_ask or is_accepted):
        fix = f"add them to {FILE}, or remove it and ship at a terminal"
        return (f"warning: not deployed: {declared}.{loss} Try: {fix}",)
    question = f"The project also declares {declared}.{loss} Add them?"
    if not (dialog.is_plan or is_accepted) and not dialog.agrees(question):
        return ()
    values = read_values(folder, name, deployed, dialog, "")
    keys = {
        name_secret(name, key): value for key, value in list_keys(folder.project, runtime, secrets.token_bytes).items()
    }
    keys = {secret: value for secret, value in keys.items() if secret not in values.stored}
    plan = plan_apps(layout, lambda _: values._replace(stored=(*values.stored, *keys)))
    endpoints, remarks = describe_endpoints(reading, plan, name, deployed)
    path, text = folder.path / FILE, write_deployment(plan, name, endpoints, OWN_IMAGE_HEADER)
    remarks = (*describe_plan(plan), *_warn_of_credentials(folder, runtime, plan, name), *remarks)
    remarks += tuple(_warn_of_migrations(folder.project, plan, file.name))
    source = Source(
        path,
        text,
        file,
        remarks,
        deployed=deployed,
        files={path: text},
        guesses=record_guesses(folder.project),
        stated_ports=tuple(stated),
    )
    return add_secrets(source, {**plan.secrets, **keys})


def _list_sqlite_files(volumes: Sequence[MountedVolume]) -> list[str]:
    """Return the names of the SQLite databases at the top of the app's own volumes."""
    own = (volume for volume in volumes if any(mount.is_built for mount in volume.mounts))
    return [name for volume in own for name in volume.files or () if name.endswith(SQLITE_SUFFIXES)]


def _describe_unused_rows(deployment: str, plan: Plan, sqlite: Sequence[str]) -> str:
    """Return a sentence, after a space, about what a first database server means for an app that has data."""
    rows = f"its present rows in {', '.join(sqlite)} (SQLite)" if sqlite else "any present rows, such as in SQLite,"
    title = ENGINES[plan.databases[_SQL_SERVICE].engine].title
    return f" With them, {deployment} would get an empty {title}: {rows} would no longer be used, and are not copied."


def _list_declared(plan: Plan, dockerfile: str) -> Iterator[str]:
    """Yield what the single service of a Dockerfile lacks, each with its source."""
    app = plan.apps[0].app
    for name, process in app.runtime.processes.items():
        if name != WEB:
            yield f"{'the command' if name == RELEASE else 'the process'} {name} ({process.origin})"
    for database in plan.databases.values():
        yield f"{ENGINES[database.engine].title} ({database.origin})"
    yield from (
        f"a volume for {path} ({origin})" for path, origin in app.storage.volumes.items() if origin != dockerfile
    )
    yield from (f"the secret {name}" for name, value in app.runtime.env.items() if value.startswith("$R:"))


def _warn_of_migrations(project: Project, plan: Plan, dockerfile: str) -> Iterator[str]:
    """Only the user knows whether the image can run the usual command, so the file does not get it."""
    if _SQL_SERVICE not in plan.databases or RELEASE in plan.apps[0].app.runtime.processes:
        return
    image = re.sub(r"(?m)^[ \t]*#.*", "", project.read(dockerfile))
    scripts = [name for name in project.match(r"\.sh$|entrypoint[^/]*$") if posixpath.basename(name) in image]
    commands = "\n".join([image, *map(project.read_start, [*scripts, *project.select("package.json")])])
    for files, call, words in _MIGRATIONS:
        if (found := project.match(files)) and not re.search(call, commands):
            what = f"the new database has no tables, and nothing seems to run the migrations ({found[0]})"
            yield f"warning: {what}. Try: write `release: [{words}]` in the service {WEB} of {FILE}, and ship again"
            return


def _warn_of_credentials(folder: AppFolder, runtime: Runtime, plan: Plan, name: str) -> Iterator[str]:
    has_credentials = "railties" in runtime.packages and folder.project.match(r"^config/credentials.*\.yml\.enc$")
    if has_credentials and "RAILS_MASTER_KEY" not in plan.apps[0].app.variables.env:
        yield f"warning: the app cannot read its encrypted credentials. Try: zlayer env set {name} RAILS_MASTER_KEY"
        yield f"          If you load the data of an earlier server, also remove SECRET_KEY_BASE from {FILE}"
