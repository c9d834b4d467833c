"""What previews copy their databases from, and the temporary deployments that make such a seed. Pure."""

import hashlib
from collections.abc import Collection, Mapping

import msgspec

from zlayer.data.backups.copies_core import NO_NETWORKS, restored_deployment
from zlayer.errors import ConflictError
from zlayer.model.deployment import (
    CommandCheck,
    Dependency,
    Deployment,
    ExtraHost,
    Health,
    Job,
    Network,
    Service,
    Stop,
    Update,
    environment_deployment,
)
from zlayer.model.previews import NONE, SEED_MARK, is_postgres
from zlayer.model.storage.database_logins import POSTGRES_LOGIN

START_S = 300.0
_PREPARE_S = 3600.0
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
FINISH = ("sh", "-c", f'{POSTGRES_LOGIN}{_PSQL} -d postgres -c checkpoint && : >"${{PGDATA:?}}/{SEED_MARK}"')


class Recipe(msgspec.Struct, frozen=True, kw_only=True):
    """How the seed of one service is made."""

    base: str  # the key of production
    source: str  # the deployment whose backups are used
    service: Service
    job: Service | None  # masks the data

    @property
    def id(self) -> str:
        """Differs for recipes whose seeds cannot replace each other."""
        job = self.job and (self.job.image, self.job.command, self.job.env, self.job.files)
        parts = (self.base, self.source.lower(), self.service.name, self.service.image.name, job)
        return hashlib.sha256(msgspec.json.encode(parts, order="deterministic")).hexdigest()[:16]


def find_recipes(base: str, deployments: Mapping[str, Deployment]) -> tuple[Recipe, ...]:
    """Return the seeds that the policy of production needs. `deployments`: by key, without deleted ones. Raises
    ConflictError."""
    production = deployments.get(base.lower())
    policy = production.previews if production is not None else None
    if production is None or policy is None or policy.data == NONE:
        return ()
    source = deployments.get(environment_deployment(base, policy.data).lower())
    if source is None or (source is not production and source.base.lower() != production.key):
        raise ConflictError(
            f"the previews of {base} take their data from {policy.data}, which is not deployed",
            fix=f"zlayer ship --env {policy.data}",
        )
    databases, job = [one for one in source.services.values() if is_postgres(one)], None
    if policy.prepare not in ("", NONE):
        job = source.services.get(policy.prepare)
        needed = {one.service for one in job.depends} if job is not None else set()
        databases = [one for one in databases if one.name in needed or len(databases) == 1]
        if job is None or job.rtype != "job" or len(databases) != 1:
            raise ConflictError(
                f"{source.name} has no job {policy.prepare} that depends on exactly one PostgreSQL server",
                why="`prepare` names it, and no preview gets data that it has not prepared",
                fix=f"add the job, and deploy {source.name}",
            )
    return tuple(Recipe(base=production.key, source=source.name, service=one, job=job) for one in databases)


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
        health=Health(
            check=CommandCheck(argv=("sh", "-c", f"{POSTGRES_LOGIN}exec pg_isready -h 127.0.0.1")),
            start_grace_s=START_S,
        ),
        update=Update(auto_rollback=False, min_healthy_time_s=0.0, healthy_deadline_s=START_S),
        stop=Stop(signal="SIGINT", grace_s=START_S / 2, drain_s=0.0),
    )
    return Deployment(name=name, services={spec.name: server})


def with_job(server: Deployment, recipe: Recipe, job: Service, password: str, usable: Collection[str]) -> Deployment:
    """Return the deployment with the job, which has the server's network and no volumes. The server's name leads to
    the loopback address."""
    name = recipe.service.name
    copy = restored_deployment(server.name, job, password, source=recipe.source, usable=usable).services[job.name]
    cut_off = msgspec.structs.replace(
        copy,
        network=Network(overlays=NO_NETWORKS.overlays, share=name),
        extra_hosts=(ExtraHost(name=name, ip="127.0.0.1"),),
        depends=(Dependency(service=name, condition="started"),),
        volumes=tuple(volume for volume in copy.volumes if volume.name is None and volume.host is None),
        job=Job(timeout_s=job.job.timeout_s or _PREPARE_S),
    )
    return Deployment(name=server.name, services={**server.services, job.name: cut_off})
