"""What previews copy their data from, and the temporary deployments that make such a seed. Pure."""

import hashlib
import re
from collections.abc import Collection, Mapping, Sequence
from urllib.parse import unquote

import msgspec

from zlayer.data.backups.copies_core import NO_NETWORKS, restored_deployment
from zlayer.data.databases.major_upgrades_core import Server
from zlayer.errors import ConflictError
from zlayer.model.databases.postgres import TRAITS
from zlayer.model.deployment import (
    CommandCheck,
    Dependency,
    Deployment,
    ExtraHost,
    Health,
    Job,
    Network,
    Placement,
    Service,
    Stop,
    Update,
    environment_deployment,
)
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.previews import NONE, PREVIEW, SEED_MARK, is_postgres
from zlayer.model.security.certificates import service_host
from zlayer.model.storage.data import FILE_METHODS, GLOBALS, SEED_LABEL, DataBackup
from zlayer.model.storage.database_logins import POSTGRES_LOGIN
from zlayer.model.storage.volumes import VolumeKey, volume_keys

START_S = 300.0
_PREPARE_S = 3600.0
_DUMP_GROWTH = 4  # two servers have the rows of a dump at the same time, each with indexes and its log
_URL = re.compile(r"://(?:[^@\s]*@)?(?P<host>[\w.-]+)(?::\d+)?/(?P<database>[^\s?#;'\"]+)")
_PSQL = "psql --no-psqlrc -qw -v ON_ERROR_STOP=1"
_SESSION = "export PGOPTIONS='-c role=none -c default_transaction_read_only=off -c statement_timeout=0'\n"
# Subscriptions and user mappings have the logins of other servers. Without its slot, a subscription is dropped
# without a connection to its publisher.
_STRIP = f"""\
{POSTGRES_LOGIN}{_SESSION}{_PSQL} -d postgres <<'end'
update pg_authid set rolpassword = null;
end
[ $? = 0 ] || exit 1
names=$({_PSQL} -Atd postgres -c "select regexp_replace(encode(convert_to(datname, 'UTF8'), 'hex'), '(..)', '%\\1', 'g')
  from pg_database where datallowconn") || exit 1
for name in $names; do {_PSQL} -d "postgresql:///$name" <<'end' || exit 1
select format('alter subscription %I disable', subname), format('alter subscription %I set (slot_name = none)', subname),
  format('drop subscription %I', subname) from pg_subscription
  where subdbid = (select oid from pg_database where datname = current_database()) \\gexec
select format('drop user mapping for %s server %I', case umuser when 0 then 'public' else quote_ident(usename) end,
  srvname) from pg_user_mappings \\gexec
end
done
"""  # noqa: E501, S608
STRIP = ("sh", "-c", _STRIP)
_SQL = f"{POSTGRES_LOGIN}{_SESSION}{_PSQL} -d postgres"
# A server keeps used log files for reuse, up to 1 GB, which each preview would copy. Before version 12, it always does.
BEGIN = ("sh", "-c", f"{_SQL} -c 'alter system set wal_recycle = off' -c 'select pg_reload_conf()' || true")
_RESET = f"{_PSQL} -d postgres -c 'alter system reset wal_recycle'"
FINISH = ("sh", "-c", f'{_SQL} -c checkpoint && {{ {_RESET}; : >"${{PGDATA:?}}/{SEED_MARK}"; }}')


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """How the seed of one service is made: of PostgreSQL from its dump, of other services from their files."""

    base: str  # the key of production
    source: str  # the deployment whose backups are used
    service: Service
    job: Service | None  # masks the data

    @property
    def name(self) -> str:
        """SOURCE/SERVICE."""
        return f"{self.source}/{self.service.name}"

    @property
    def hosts(self) -> tuple[str, ...]:
        """The names by which the job reaches the server."""
        name = self.service.name
        return name, f"{name}.{self.source.lower()}", service_host(self.source, name)

    @property
    def id(self) -> str:
        """Differs for recipes whose seeds cannot replace each other."""
        spec, mask = self.service, self.job
        job = mask and (mask.image, mask.command, mask.env, mask.files, _find_databases(self, mask))
        server = (spec.image, spec.env.get("PGDATA"), spec.volumes) if is_postgres(spec) else None
        parts = (self.base, self.name.lower(), server, job)
        return hashlib.sha256(msgspec.json.encode(parts, order="deterministic")).hexdigest()[:16]


class Copy(msgspec.Struct, frozen=True, kw_only=True):
    """The volumes that a new preview gets from one seed."""

    recipe: Recipe
    backup: DataBackup  # the newest backup from which a seed can be made, without the parts that no seed gets
    volumes: tuple[VolumeKey, ...]  # of the preview
    left_out: tuple[str, ...] = ()  # databases with tables that the job cannot mask

    @property
    def title(self) -> str:
        """What users call the data: a database by its service, files by their volumes."""
        service = self.recipe.service
        return service.name if is_postgres(service) else ", ".join(key[1] for key in self.volumes)


def find_source(base: str, data: str, deployments: Mapping[str, Deployment]) -> Deployment:
    """Return the environment `data` of an app. `deployments`: by key, without deleted ones. Raises ConflictError."""
    source = deployments.get(environment_deployment(base, data).lower())
    if source is None or base.lower() not in (source.key, source.base.lower()):
        raise ConflictError(
            f"the previews of {base} take their data from {data}, which is not deployed",
            fix=f"zlayer ship --env {data}",
        )
    return source


def find_recipes(base: str, deployments: Mapping[str, Deployment]) -> tuple[Recipe, ...]:
    """Return the seeds that the policy of production allows, those of PostgreSQL first. Raises ConflictError."""
    production = deployments.get(base.lower())
    policy = production.previews if production is not None else None
    if production is None or policy is None or policy.data == NONE:
        return ()
    source, job = find_source(base, policy.data, deployments), None
    services = sorted(source.services.values(), key=lambda service: (not is_postgres(service), service.name))
    if policy.prepare not in ("", NONE):
        job, databases = source.services.get(policy.prepare), [one for one in services if is_postgres(one)]
        needed = {one.service for one in job.depends} if job is not None else set()
        services = [one for one in databases if one.name in needed]
        if job is None or job.rtype != "job" or len(services) != 1:
            raise ConflictError(
                f"{source.name} has no job {policy.prepare} that depends on exactly one PostgreSQL server",
                why="`prepare` names it, and no preview gets data that it has not prepared",
                fix=f"{_advise_on_job(job, databases)}; deploy {source.name}",
            )
    return tuple(
        Recipe(base=production.key, source=source.name, service=service, job=job)
        for service in services
        if service.rtype == "service" and volume_keys(service, source.key, 1)
    )


def _advise_on_job(job: Service | None, servers: Sequence[Service]) -> str:
    """Return what the masking job lacks. `servers`: those that previews can get data for."""
    if not servers:
        return "add the job's server, with POSTGRES_PASSWORD and its data in a named volume"
    names = " or ".join(server.name for server in servers)
    if job is None or job.rtype != "job":
        return f"add the job, with the URL of {names} in its env"
    return f"let {job.name} depend only on {names}, e.g. by `depends: [{{service: {servers[0].name}}}]`"


def warn_of_earlier_data(asked: Deployment, deployments: Mapping[str, Deployment]) -> tuple[str, ...]:
    """Return a warning if production gets another masking job, which has not run on the data of existing previews."""
    before, mask = deployments.get(asked.key), _describe_mask(asked)
    names = sorted(one.name for one in deployments.values() if one.data_from and one.base.lower() == asked.key)
    if before is None or mask is None or mask == _describe_mask(before) or not names:
        return ()
    commands = "; ".join(f"zlayer down {name}" for name in names)
    return (f"the job in `prepare` has changed, but existing previews keep their data. To remove them: {commands}",)


def _describe_mask(production: Deployment) -> tuple[object, ...] | None:
    """Return the masking job's command and variables. Its image is left out: each deploy may build a new one."""
    job = production.services.get(production.previews.prepare) if production.previews is not None else None
    return None if job is None else (job.command, job.env)


def plan_copies(
    preview: Deployment, source: Deployment, recipes: Sequence[Recipe], backups: Mapping[str, Sequence[DataBackup]]
) -> tuple[Sequence[Copy], dict[VolumeKey, str]]:
    """Return what a new preview gets, and why each of its other volumes starts empty.

    `backups`: by service, the newest first. Raises ConflictError for a PostgreSQL server without a backup.
    """
    known = {key for service in source.services.values() for key in volume_keys(service, preview.key, 1)}
    masked = next((f"the job {one.job.name} masks only {one.service.name}" for one in recipes if one.job), "")
    empty = {
        key: (masked or "only jobs use it, and they have no backups")
        if key in known
        else f"{source.name} has no such volume"
        for service in preview.services.values()
        for key in volume_keys(service, preview.key, 1)
    }
    undecided, copies = set(empty), list[Copy]()
    for recipe in recipes:
        keys = tuple(key for key in volume_keys(recipe.service, preview.key, 1) if key in undecided)
        if not keys:
            continue
        found = backups[recipe.service.name]
        is_dump = is_postgres(recipe.service)
        backup = _choose_dump(recipe, preview, keys, found) if is_dump else _choose_files(recipe, found)
        if isinstance(backup, str):
            empty |= dict.fromkeys(keys, backup)
            undecided -= set(keys) if is_dump or found else set()  # another service's backup may have the volumes
            continue
        saved = {part.volume for part in backup.parts}
        missing = [] if is_dump else [key for key in keys if key[1:] not in saved]
        empty |= dict.fromkeys(missing, f"it is not in the newest backup: zlayer backup create {recipe.name}")
        if keys := tuple(key for key in keys if key not in missing):
            copies.append(_without_unmasked(Copy(recipe=recipe, backup=backup, volumes=keys)))
            undecided -= set(keys)
    copied = {key for copy in copies for key in copy.volumes}
    return copies, {key: why for key, why in empty.items() if key not in copied}


def _without_unmasked(copy: Copy) -> Copy:
    """Return the copy with only the databases that its job names. The others are never loaded, so a job that works on
    one of them fails, and publishes nothing."""
    if copy.recipe.job is None:
        return copy
    named, parts = set(_find_databases(copy.recipe, copy.recipe.job)), copy.backup.parts
    filled = [part.name for part in parts if part.file != GLOBALS and part.tables != 0]
    if len(filled) == 1 and any("$" in name for name in named):  # only the container knows a reference's value
        named.update(filled)
    kept = tuple(part for part in parts if part.file == GLOBALS or part.name in named)
    left_out = tuple(name for name in filled if name not in named)
    return msgspec.structs.replace(copy, backup=msgspec.structs.replace(copy.backup, parts=kept), left_out=left_out)


def _find_databases(recipe: Recipe, job: Service) -> Sequence[str]:
    """Return the databases in the job's URLs of the server and in its PGDATABASE, else the one that the server's image
    creates. A name may be a reference."""
    words = job.command.words
    texts = (*job.env.values(), *words, *(file.content or "" for file in job.files))
    urls = (url for text in texts for url in _URL.finditer(text) if url["host"] in recipe.hosts)
    named = {unquote(url["database"]) for url in urls} | {job.env.get("PGDATABASE", "")}
    return sorted(named - {""}) or [_default_database(recipe.service.env)]


def _default_database(env: Mapping[str, str]) -> str:
    for variable in ("POSTGRES_DB", "POSTGRES_USER"):
        if env.get(variable) or f"{variable}_FILE" in env:
            return env.get(variable) or f"${{{variable}}}"
    return "postgres"


def _choose_dump(
    recipe: Recipe, preview: Deployment, keys: Sequence[VolumeKey], backups: Sequence[DataBackup]
) -> DataBackup | str:
    """Return the backup of a PostgreSQL server, or why the preview gets none. Raises ConflictError."""
    service = preview.services.get(recipe.service.name)
    if service is None or not is_postgres(service):
        return f"it has the database of {recipe.name}, and the preview has no such PostgreSQL server"
    if not set(volume_keys(recipe.service, preview.key, 1)) <= set(keys):
        return f"{service.name} lacks other volumes of {recipe.name}"
    if not backups:
        if not any(one.target.startswith(TRAITS.folder) for one in service.volumes):  # zlayer 0.3.0 refused none
            return _choose_files(recipe, backups)
        raise ConflictError(
            f"previews take their data from a backup of {recipe.name}, and there is none",
            fix=f"zlayer backup target add NAME ADDRESS, if there is no target yet; zlayer backup create {recipe.name}",
        )
    no_dump = f"the backups of {recipe.name} are no dumps, and its files have its passwords"
    return next((backup for backup in backups if backup.method == "postgres"), no_dump)


def _choose_files(recipe: Recipe, backups: Sequence[DataBackup]) -> DataBackup | str:
    """Return the backup of any other service, or why the preview gets none."""
    if not backups:
        return f"it has no backup: zlayer backup create {recipe.name}"
    if backups[0].method == "postgres":
        return f"{recipe.name} needs POSTGRES_PASSWORD and a volume with PGDATA"
    if backups[0].method not in FILE_METHODS:
        return f"the dump of {recipe.name} has its passwords, and zlayer removes only those of PostgreSQL"
    return backups[0]


def check_server(recipe: Recipe, seed: Server, asked: Server) -> None:
    """Raise ConflictError if the server of a preview would not start on the seed's files, or not find them."""
    name, fix = asked.spec.name, f"in environments.{PREVIEW}.services.{asked.spec.name}"
    if seed.major != asked.major:
        raise ConflictError(
            f"{name} is PostgreSQL {asked.major}, and the data of {recipe.name} is for version {seed.major}",
            fix=f"write version {seed.major} {fix}; or give its volume another name there, to start empty",
        )
    if (seed.mount and seed.mount.name, seed.path) != (asked.mount and asked.mount.name, asked.path):
        raise ConflictError(
            f"{name} would not find the data of {recipe.name}",
            why="its PGDATA is at another place of its volumes",
            fix=f"write PGDATA and `volumes` as they are in {recipe.name}, {fix}",
        )


def choose_node(service: Service, nodes: Collection[NodeRecord], preferred: Sequence[NodeId | None]) -> NodeId:
    """Return the node for a service's seed, on which its previews then run. `nodes`: those that report. Raises
    ConflictError."""
    rules = service.placement
    allowed = {
        node.id
        for node in nodes
        if not (node.is_drained or node.is_cordoned or node.service)
        and (not rules.nodes or node.name in rules.nodes or node.id in rules.nodes)
        and rules.node_selector.items() <= node.labels.items()
    }
    if not allowed:
        raise ConflictError(f"no node can take the data of {service.name} for previews", fix="zlayer node ls")
    return next((node for node in preferred if node is not None and node in allowed), min(allowed))


def estimate_bytes(recipe: Recipe, backup: DataBackup) -> int:
    """Return how much of the disk making the seed takes."""
    return backup.read_bytes * (_DUMP_GROWTH if is_postgres(recipe.service) else 1)


def list_secrets(source: Deployment, volume: str) -> Collection[str]:
    """Return the names of the secrets that the services may have written to a volume."""
    users = (one for one in source.services.values() if any(mount.name == volume for mount in one.volumes))
    return {name for service in users for name in service.secrets}


def define_server(name: str, recipe: Recipe, password: str, usable: Collection[str]) -> Deployment:
    """Return the deployment `name` with an empty server that reaches nothing. Of the `usable` secrets, it gets only
    the names of user and database."""
    spec = recipe.service
    copy = restored_deployment(name, spec, password, source=recipe.source, usable=usable).services[spec.name]
    env = {key: value for key, value in copy.env.items() if key != "POSTGRES_PASSWORD_FILE"}
    server = msgspec.structs.replace(
        copy,
        env=env | {"POSTGRES_PASSWORD": password},
        network=NO_NETWORKS,
        labels={SEED_LABEL: recipe.base},
        health=Health(
            check=CommandCheck(argv=("sh", "-c", f"{POSTGRES_LOGIN}exec pg_isready -h 127.0.0.1")),
            start_grace_s=START_S,
        ),
        update=Update(auto_rollback=False, min_healthy_time_s=0.0, healthy_deadline_s=START_S),
        stop=Stop(signal="SIGINT", grace_s=START_S / 2, drain_s=0.0),
    )
    return Deployment(name=name, services={spec.name: server})


def with_job(server: Deployment, recipe: Recipe, job: Service, password: str, usable: Collection[str]) -> Deployment:
    """Return the deployment with the job, which has the server's network and no volumes. The server's names lead to
    the loopback address."""
    name = recipe.service.name
    copy = restored_deployment(server.name, job, password, source=recipe.source, usable=usable).services[job.name]
    cut_off = msgspec.structs.replace(
        copy,
        network=Network(overlays=NO_NETWORKS.overlays, share=name),
        extra_hosts=tuple(ExtraHost(name=host, ip="127.0.0.1") for host in recipe.hosts),
        placement=Placement(),
        depends=(Dependency(service=name, condition="started"),),
        volumes=tuple(volume for volume in copy.volumes if volume.name is None and volume.host is None),
        job=Job(timeout_s=job.job.timeout_s or _PREPARE_S),
    )
    return Deployment(name=server.name, services={**server.services, job.name: cut_off})
