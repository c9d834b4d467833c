"""Makes the texts of an app's Dockerfile and deployment file."""

import json
import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping, Sequence

from zlayer.config import SpecLimits
from zlayer.convert.apps.project import COPY, OWN_HOST, OWN_URL, RELEASE, WEB, App
from zlayer.convert.apps.variables import PUBLIC, STAND_IN
from zlayer.convert.service_draft import service_name
from zlayer.model.deployment import WRITTEN_DOCKERFILE
from zlayer.spec.flow import quote_text, to_flow_style

DOCKERFILE = WRITTEN_DOCKERFILE  # Railway and Render would build the user's present production from `Dockerfile`
NO_VALUE = "  # not in .env"
_DEBIAN = {  # what a package needs to compile or to load
    **dict.fromkeys(("psycopg2", "django-heroku"), "gcc libc6-dev libpq-dev"),
    **dict.fromkeys(("sqlite3", "better-sqlite3"), "g++ make python3"),
    "psycopg": "libpq5",
    "mysqlclient": "gcc libc6-dev pkg-config libmariadb-dev",
    "python:3.8-slim": "build-essential libffi-dev libjpeg-dev libpq-dev zlib1g-dev",  # older pins have no wheels
    "uwsgi": "gcc libc6-dev",
    "python-magic": "libmagic1",
    "opencv-python": "libgl1 libglib2.0-0",
    "weasyprint": "libpango-1.0-0 libpangoft2-1.0-0",
    "prisma": "openssl ca-certificates",
    **{program: program for program in ("rsync", "make")},
    "curl": "curl ca-certificates",
    "git": "git ca-certificates",
}
_AND = " \\\n && "


def write_dockerfile(app: App, first_line: str) -> str:
    """Return the Dockerfile, in syntax that buildah 1.28 knows."""
    lines = [first_line, "# You can edit this file. If you delete it, `zlayer ship` writes it again.", *app.stage]
    lines.append(f"FROM docker.io/library/{app.base}{' AS build' * bool(app.site)}")
    needing = {app.base, *app.packages} - ({"psycopg"} if {"binary", "psycopg-binary"} & app.packages else set())
    needing |= {"rsync", "make", "curl"} & {*" ".join(app.processes.values()).split()}
    if debian := " ".join(sorted({word for name in needing for word in _DEBIAN.get(name, "").split()})):
        install = f"apt-get install -y --no-install-recommends {debian}"
        lines.append(f"RUN apt-get update && {install} && rm -rf /var/lib/apt/lists/*")
    inside = [path for path in app.volumes if path.startswith("/app/")]
    outside = " ".join(["/app", *(path for path in app.volumes if path not in inside)])
    lines += [
        *app.setup,
        f"RUN install -d -o 1000 -g 1000 {outside}",
        "USER 1000:1000",
        "WORKDIR /app",
        *app.install,
        "",
    ]
    lines += [f"{COPY} . ./"] * (f"{COPY} . ./" not in lines)
    if public := [*app.args, *(name for name in app.unset if app.is_bundled and PUBLIC.fullmatch(name))]:
        lines += ["# Public values, from `args` in zlayer.yaml", *(f"ARG {name}" for name in public)]
    if app.args and not app.site:
        lines.append("ENV " + " ".join(f"{name}=${name}" for name in app.args))
    lines += _write_build(app, inside)
    if app.site:
        lines += [
            "",
            "# The proxy serves these files itself",
            "FROM scratch",
            f"COPY --from=build /app/{app.site} /site",
        ]
    else:
        lines += [
            "",
            f"ENV HOST=0.0.0.0 PORT={app.port}",
            f"CMD {json.dumps(_split(app.processes[_list_services(app)[0]]))}",
        ]
    return "\n".join(lines).replace("\n\n\n", "\n\n") + "\n"


def write_deployment(app: App, name: str, endpoints: Sequence[Mapping[str, object]]) -> str:
    """Return the deployment file. The last of the public `endpoints` has the app's own address."""
    lines = ["# `zlayer ship` wrote this file once; you can edit it.", "version: v1", f"deployment: {quote_text(name)}"]
    lines += ["expand: true  # replaces $R:NAME by a generated secret, and ${URL:SERVICE} by an address"] * (
        not app.site
    )
    first, *others = _list_services(app) or [WEB]
    fields = [*_write_image(app, endpoints[-1], is_shared=bool(others or app.media))]
    if first == WEB:
        port = {} if app.site else {"port": app.port}
        fields += ["endpoints:  # for a domain: protocol: https, host: DOMAIN"]
        fields += [f"  - {to_flow_style({**endpoint, **port})}" for endpoint in endpoints]
    if app.site:
        fields.append(f"static: {to_flow_style({'path': '/site', **app.static})}")
    else:
        fields += [*_write_process(app, first), *_write_state(app, name, first, is_shared=bool(others))]
    services = {first: fields}
    for other in others:
        command = to_flow_style({"args": _split(app.processes[other])})
        services[other] = ["image: *image", f"command: {command}", *_write_process(app, other)]
        services[other] += ["env: *env"] if _may_repeat_by_alias(app) else ["env:", *_write_variables(app)]
        services[other] += ["volumes: *volumes"] * bool(app.volumes)
        services[other] += ["backup: {}"] * (bool(app.volumes) and other not in app.schedules)
        if app.has_sqlite and first not in app.schedules and other not in app.schedules:
            services[other].append(f"depends: [{{service: {quote_text(first)}}}]  # which migrates")
    if app.media:
        path, folder = app.media
        volume = next(_describe_volume(app, one) for one in app.volumes if f"{folder}/".startswith(f"{one}/"))
        services["media"] = [
            "image: *image",
            f"static: {to_flow_style({'path': folder})}  # uploads, which Django serves only with DEBUG",
            f"volumes: [{to_flow_style(volume | {'read_only': True})}]",
            "endpoints:  # with the protocol and host of web",
            *(f"  - {to_flow_style({**endpoint, 'path': path, 'strip_prefix': True})}" for endpoint in endpoints),
        ]
    for service, database in app.databases.items():
        services[service] = [f"{key}: {to_flow_style(value)}" for key, value in database.items()]
        services[service][1:1] = ["# The app demands TLS. This key is public, so it adds no protection"] * (
            "command" in database
        )
    lines.append("services:")
    for service, fields in services.items():
        lines += [f"  {quote_text(service)}:", *(f"    {field}" for field in fields)]
    return "\n".join(lines) + "\n"


def _list_services(app: App) -> list[str]:
    return sorted(
        (name for name in app.processes if name != RELEASE), key=lambda name: (name != WEB, name in app.schedules)
    )


def _split(command: str) -> list[str]:
    """bash replaces itself with the last command, which then gets the signals."""
    is_plain = re.fullmatch(r"[\w ./:=,@+-]+", command) and not re.match(r"\w+=|exec ", command)
    return command.split() if is_plain else ["bash", "-c", command]


def _write_build(app: App, volumes: Sequence[str]) -> Iterator[str]:
    """Yield a single RUN: each one after the source costs every ship a container and a layer."""
    steps = app.build
    if steps and app.stand_ins:
        yield "# A build gets no secret and no database. Add a stand-in for each variable without which the code fails"
        pairs = (f"{name}={shlex.quote(value)}" for name, value in app.stand_ins.items())
        steps = ["export " + " \\\n    ".join(pairs), *steps]
        if app.is_bundled and STAND_IN in steps[0]:
            advice = "These files contain a stand-in. Read that variable at run time, or pass it by ARG if it is public"
            steps.append(
                f"if grep -rlF --exclude-dir=node_modules {STAND_IN} .; then \\\n    echo '{advice}'; exit 1; fi"
            )
    folders = sorted({*volumes, *map(posixpath.dirname, app.links)} - {"/app"})
    links = [f"ln -sf {target} {path}" for path, target in app.links.items()]
    if for_data := [f"mkdir -p {' '.join(folders)}"] * bool(folders) + links:
        yield "# The new folders and links lead to volumes, which outlast this image"
    if steps or for_data:
        yield f"RUN {_AND.join([*steps, *for_data])}"


def _write_image(app: App, endpoint: Mapping[str, object], *, is_shared: bool) -> Iterator[str]:
    yield from (f"image:{' &image' * is_shared}", "  build:", f"    file: {DOCKERFILE}")
    if app.build_secrets:
        yield f"    secrets: {to_flow_style(app.build_secrets)}"
    host = str(endpoint.get("host", "localhost"))
    own = {OWN_URL: f"{endpoint['protocol']}://{host}", OWN_HOST: host}
    unset = [name for name in app.unset if app.is_bundled and PUBLIC.fullmatch(name)]
    if app.args or unset:
        yield f"    {'# ' * (not app.args)}args:  # visitors can read these. Each needs an ARG in {DOCKERFILE}"
    yield from (f"      {quote_text(name)}: {quote_text(own.get(value, value))}" for name, value in app.args.items())
    yield from (f"      # {name}: VALUE{NO_VALUE * (name not in app.declined)}" for name in unset)
    if app.site and (others := [name for name in app.unset if name not in unset]):
        yield f"    # Not set, because a static site keeps no secrets: {', '.join(others)}"


def _write_process(app: App, name: str) -> Iterator[str]:
    if name in app.schedules:
        yield from ("rtype: cron", f"schedule: {quote_text(app.schedules[name])}")
    else:
        yield "scale: {mode: fixed, replicas: 1}"
        if name != WEB and re.search(r"\b(beat|clock|scheduler|cron)\b| -B\b", f"{name} {app.processes[name]}"):
            yield "update: {strategy: recreate}  # two schedulers would start each task twice"
    yield "init_process: true"
    if app.guards_files and name not in app.schedules:
        yield "disposable: []  # paths outside of volumes whose files a ship may delete"


def _write_state(app: App, deployment: str, service: str, *, is_shared: bool) -> Iterator[str]:
    """Yield the migration, the variables and the volumes."""
    command = to_flow_style(_split(app.processes.get(RELEASE, "")))
    if RELEASE in app.processes and (service in app.schedules or (app.volumes and "db" not in app.databases)):
        yield "init:  # in place of `release`, which has no volumes"
        yield f"  steps: [{{id: migrate, uses: init.run, with: {{command: {command}}}}}]"
    elif RELEASE in app.processes:
        yield f"release: {command}  # before each new version starts"
    yield f"env:{' &env' * is_shared}"
    yield from _write_variables(app)
    if unset := [name for name in app.unset if not (app.is_bundled and PUBLIC.fullmatch(name))]:
        yield f"  # The app may need these variables. To set one, type: zlayer env set {deployment} NAME"
        yield from (f"  # {name}{NO_VALUE * (name not in app.declined)}" for name in unset)
    if app.volumes:
        yield f"volumes:{' &volumes' * is_shared}"
        # With `shared`, an update starts the new replica before the old one stops
        shared = {"shared": True} if "db" in app.databases and not app.has_sqlite else {}
        yield from (f"  - {to_flow_style(_describe_volume(app, path) | shared)}" for path in app.volumes)
        yield "backup: {}  # each night, once the cluster has a backup target"


def _write_variables(app: App) -> Iterator[str]:
    for name, value in ({"PORT": str(app.port)} | app.env).items():
        yield f"  {quote_text(name)}: {quote_text(value)}"


def _may_repeat_by_alias(app: App) -> bool:
    """Return whether aliases of `env` stay within the parser's limit. Half of it is left for other aliases."""
    repeated_nodes = 2 * (len(app.env) + 1) * (len(_list_services(app)) - 1)  # a key and a value for each variable
    return repeated_nodes <= SpecLimits().max_alias_nodes // 2


def _describe_volume(app: App, path: str) -> dict[str, object]:
    short = path.removeprefix("/app/")
    return {"name": service_name(path if f"/{short}" in app.volumes else short), "target": path}
