"""Notices what an app newly needs at a later ship: a database for a new driver, and new variables of `.env`."""

import re
from collections.abc import Collection, Iterator, Mapping, Sequence

from zlayer.cli.secrets.stored_variables import list_stored_variables, send_variables
from zlayer.cli.ship.apps.folder import AppFolder
from zlayer.cli.ship.deployed import Deployed
from zlayer.cli.ship.deployment_file import FILE, Source
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.convert.apps.deployment_text import NO_VALUE
from zlayer.convert.apps.detect import detect_app
from zlayer.convert.apps.dockerfile_text import DOCKERFILE
from zlayer.convert.apps.dotenv import why_not_copied
from zlayer.convert.apps.findings import App
from zlayer.convert.apps.storage import ENGINES
from zlayer.convert.apps.values import Values
from zlayer.convert.apps.variables import NEVER_COPIED, PUBLIC, is_remote_database
from zlayer.errors import InvalidError
from zlayer.model.deployment import Deployment
from zlayer.model.editions import INTRODUCED_IN
from zlayer.model.security.variables import VariableOwner, VariablesRequest
from zlayer.model.storage.written_data import find_database
from zlayer.spec.flow import quote_text, to_flow_style

_MANIFESTS = r"^(package\.json|requirements[\w.-]*\.txt|pyproject\.toml|Pipfile|go\.mod|(.*/)?schema\.prisma)$"


class NewNeeds:
    """Compares the project with its deployment file. `local`: the values of `env_files`. `build_services`: those of the
    build to which these files belong.

    A name in a comment of that file counts as known, unless `.env` had no value for it then.
    """

    def __init__(
        self,
        reading: Reading,
        source: Source,
        folder: AppFolder,
        local: Mapping[str, str],
        env_files: str,
        build_services: Collection[str],
    ) -> None:
        self._reading, self._folder, self._local, self._env_files = reading, folder, local, env_files
        self._spec = source.parse()
        self._owner = VariableOwner.of(self._spec)
        self._services = _list_app_services(self._spec, build_services)
        self._known = set(re.findall(r"\w+", re.sub(rf"(?m)^ *#.*{NO_VALUE}$", "", source.text)))

    def describe(self, markers: Sequence[str], deployed: Deployed | None) -> list[str]:
        """Return lines for the user, who is first offered to store new variables. `deployed` None: there is no server.

        Raises ZlayerError if the server refuses variables that the user has agreed to.
        """
        missing = [engine for engine in ENGINES if self._may_lack(engine)]
        if missing or self._list_new():
            self._known |= self._read_stored()
        lines = list(self._describe_databases(markers)) if any(map(self._may_lack, missing)) else []
        if deployed is not None and self._can_store(deployed):
            lines += self._offer_to_store(deployed)
        return [*lines, *self._describe_variables()]

    def _read_stored(self) -> set[str]:
        client = self._reading.client
        stored = list_stored_variables(client, self._owner.base, self._owner.environment) if client else None
        return {view.name for view in stored or ()}

    def _list_new(self) -> list[str]:
        names = (name for name, value in self._local.items() if value and name not in self._known)
        return [name for name in names if not NEVER_COPIED.fullmatch(name)]

    def _may_lack(self, engine: str) -> bool:
        """Return whether a manifest names a driver, and no variable its database. Only then is the code searched."""
        row, project = ENGINES[engine], self._folder.project
        if any(re.match(rf"(?:{row.prefix})_?(URL|URI|DSN|HOST|SERVER)", name) for name in self._known):
            return False
        text = "\n".join(map(project.read, project.match(_MANIFESTS))).lower()
        drivers = (driver.rpartition(":")[2] for driver in row.drivers.split())
        return any(re.search(rf"(?<![\w-]){re.escape(driver)}(?![\w-])", text) for driver in drivers)

    def _detect(self, markers: Sequence[str]) -> App | None:
        values = Values(self._spec.name, self._local, (), lambda _: False, lambda _: False)
        for marker in self._folder.project.select(*markers)[:1]:
            try:
                return detect_app(self._folder.project, marker, values)
            except InvalidError:  # a first ship would stop here, but this project has its files
                return None
        return None

    def _describe_databases(self, markers: Sequence[str]) -> Iterator[str]:
        app = self._detect(markers)
        for engine, row in ENGINES.items() if app is not None else ():
            reference = f"${{URL:{row.service}"
            if app is None or (database := app.storage.find_database(engine)) is None:
                continue
            variables = {name: value for name, value in app.variables.env.items() if value.startswith(reference)}
            is_elsewhere = any(is_remote_database(name, self._local.get(name, "")) for name in variables)
            if not variables or is_elsewhere or not self._known.isdisjoint(variables):
                continue
            service, exists = self._choose_service(engine)
            self._known |= variables.keys()
            first = next(iter(variables))
            yield f"new       the app reads {first} for {row.title} ({database.origin}). Add it in {FILE}:"
            if not exists:
                yield f"            below services:  {service}: {to_flow_style(database.describe_service())}"
            for name, value in variables.items():
                yield f"            below env:  {name}: {value.replace(reference, f'${{URL:{service}')}"
            yield f"          To leave it so, name {first} in a comment there."

    def _choose_service(self, engine: str) -> tuple[str, bool]:
        """Return the name for the database, and whether the file has that database already."""
        services = self._spec.services
        for name, service in services.items():
            if (database := find_database(service)) is not None and database.engine == engine:
                return name, True
        usual = ENGINES[engine].service
        return next(name for name in (usual, engine, f"{engine}-db") if name not in services), False

    def _can_store(self, deployed: Deployed) -> bool:
        """`--yes` is no answer: a script must not give production the values of the machine that it runs on."""
        dialog, view = self._reading.dialog, deployed.view
        is_able = deployed.is_running and view.may_store_secrets and view.edition >= INTRODUCED_IN["Service.variables"]
        has_server = any(one.image.build and one.static is None for one in self._spec.services.values())
        return dialog.can_ask and not dialog.is_plan and is_able and has_server

    def _offer_to_store(self, deployed: Deployed) -> Iterator[str]:
        names = [name for name in self._list_new() if not PUBLIC.fullmatch(name)]
        values = {name: self._local[name] for name in names if not why_not_copied(name, self._local[name])}
        running = tuple(name for name in self._services if name in deployed.services)
        if self._services and not running:  # the server refuses a service that it does not have yet
            return
        client, listed = self._reading.client, ", ".join(values)
        if client and values and self._reading.dialog.agrees(f"Store {listed} from {self._env_files} on the server?"):
            send_variables(
                client,
                self._owner.base,
                VariablesRequest(environment=self._owner.environment, values=values, services=running),
            )
            self._known |= values.keys()
            yield f"stored    variables {listed}"

    def _describe_variables(self) -> Iterator[str]:
        for name in self._list_new():
            missing = f"{name} in {self._env_files} is not set"
            yield f"new       {missing}. To leave it so, name it in a comment of {FILE}. Else:"
            if PUBLIC.fullmatch(name):
                yield f"            in {FILE}, below image.build.args:  {name}: {quote_text(self._local[name])}"
                yield f"            in {DOCKERFILE}, before the build's RUN:  ARG {name}"
            else:
                services = "".join(f" --service {service}" for service in self._services)
                yield f"            zlayer env set {self._owner.words} {name}{services}"


def _list_app_services(spec: Deployment, build_services: Collection[str]) -> tuple[str, ...]:
    """Return the services that run one app's image; none if no other app has a server, so that all get a variable."""
    servers = {name: one.image.build for name, one in spec.services.items() if one.image.build and one.static is None}
    own = {(build.context, build.file) for name, build in servers.items() if name in build_services}
    names = tuple(name for name, build in servers.items() if (build.context, build.file) in own)
    return names if len(names) < len(servers) else ()
