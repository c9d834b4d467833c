"""`zlayer import docker`: from answers of Docker's API to deployment files. The answers are shortened real ones."""

import hashlib
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from click.testing import CliRunner

from zlayer.cli.docker.compose_core import written_folders
from zlayer.cli.docker.conversion import Planned, find_routed_by_files, plan_project, read_deployment
from zlayer.cli.docker.folder_passes import FolderPasses
from zlayer.cli.docker.import_docker import import_docker
from zlayer.cli.docker.inspected import Container, Host, Image, Info, Volume, read_container
from zlayer.cli.docker.inventory import Inventory, take_inventory
from zlayer.cli.docker.mounts_core import locate_mounts
from zlayer.cli.docker.project_files import check_kept_file, write_files
from zlayer.cli.docker.projects_core import group, routers_to_stop, service_name
from zlayer.cli.docker.switching import EMPTY, describe_way_back, plan_move
from zlayer.errors import ConflictError, HostError
from zlayer.model.deployment import Command, Service

POSTGRES = {
    "Id": "sha256:pg",
    "Config": {
        "Env": ["PATH=/usr/bin", "PGDATA=/var/lib/postgresql/data"],
        "Cmd": ["postgres"],
        "Entrypoint": ["docker-entrypoint.sh"],
        "ExposedPorts": {"5432/tcp": {}},
        "StopSignal": "SIGINT",
    },
}
IMAGES = {"sha256:pg": msgspec.convert(POSTGRES, Image), "sha256:web": Image("sha256:web")}


def container(name: str, labels: dict[str, str], **fields: Any) -> Container:
    """Return a running container. `fields`: parts of `Config` in lower case, and `host`, `mounts`, `networks`."""
    config = {"Image": "web:v1", "Labels": labels, **fields.pop("config", {})}
    answer = {
        "Id": hashlib.sha256(name.encode()).hexdigest(),
        "Name": f"/{name}",
        "Image": "sha256:web",
        "State": {"Running": True, "Status": "running"},
        "Config": config,
        "HostConfig": fields.pop("host", {}),
        "NetworkSettings": {"Networks": {one: {} for one in fields.pop("networks", ["shop_default"])}},
        **fields,
    }
    return read_container(answer)


def compose(service: str, project: str = "shop", **more: str) -> dict[str, str]:
    return {"com.docker.compose.project": project, "com.docker.compose.service": service, **more}


def planned(*containers: Container, volumes: tuple[Volume, ...] = ()) -> Planned:
    """Return the plan of the only project."""
    containers = locate_mounts(containers, {one.name: one for one in volumes})
    host = Host(containers, IMAGES, {one.name: one for one in volumes})
    grouped = group(containers)
    (project,) = grouped.projects.values()
    return plan_project(project, grouped, host)


def services(*containers: Container, volumes: tuple[Volume, ...] = ()) -> dict[str, Service]:
    return dict(read_deployment(planned(*containers, volumes=volumes).converted.text).services)


def database(**config: Any) -> Container:
    """Return a PostgreSQL as compose starts it, with all settings that come from the image."""
    own = {
        **POSTGRES["Config"],  # type: ignore[dict-item]
        "Image": "postgres:16",
        "Env": [*POSTGRES["Config"]["Env"], "POSTGRES_PASSWORD=pa$$word"],  # type: ignore[index]
        **config,
    }
    mount = {"Type": "volume", "Name": "shop_data", "Source": "/v/shop_data", "Destination": "/var/lib/postgresql/data"}
    return container("shop-db-1", compose("db"), config=own, Image="sha256:pg", Mounts=[mount])


def test_settings_of_the_image_are_left_out() -> None:
    (db,) = services(database(), volumes=(Volume("shop_data", labels={"com.docker.compose.volume": "data"}),)).values()
    assert dict(db.env) == {"POSTGRES_PASSWORD": "$S:shop-postgres-password"}
    assert (db.command, db.stop.signal) == (Command(), None)


def test_a_password_keeps_its_dollar_signs() -> None:
    assert dict(planned(database()).converted.secrets) == {"shop-postgres-password": "pa$$word"}


def test_a_changed_command_is_kept() -> None:
    (db,) = services(database(Cmd=["postgres", "-c", "jit=off"])).values()
    assert db.command.args == ("postgres", "-c", "jit=off")


def test_volumes_have_the_names_of_the_compose_file() -> None:
    labels = {"com.docker.compose.volume": "Data_1"}
    for volume, name in ((Volume("shop_data", labels=labels), "Data_1"), (Volume("shop_data"), "data")):
        (db,) = services(database(), volumes=(volume,)).values()
        assert [one.name for one in db.volumes] == [name]


def test_a_finished_migration_moves_and_a_stopped_service_does_not() -> None:
    stopped: dict[str, Any] = {"State": {"Running": False, "ExitCode": 0}}
    needs = {"com.docker.compose.depends_on": "migrate:service_completed_successfully:false"}
    plan = planned(
        container("shop-migrate-1", compose("migrate"), **stopped),
        container("shop-old-1", compose("old"), **stopped),
        container("shop-web-1", compose("web", **needs)),
    )
    found = read_deployment(plan.converted.text).services
    assert {name: service.rtype for name, service in found.items()} == {"migrate": "job", "web": "service"}
    assert plan.remarks[0] == "old was left out: its container shop-old-1 does not run"


def test_a_project_that_is_stopped_as_a_whole_moves() -> None:
    assert list(services(container("shop-web-1", compose("web"), State={"Running": False, "ExitCode": 137}))) == ["web"]


TRAEFIK = container(
    "coolify-proxy",
    compose("traefik", "coolify-proxy"),
    config={
        "Image": "traefik:v3.1",
        "Cmd": [
            "--entrypoints.http.address=:80",
            "--entrypoints.https.address=:443",
            "--providers.docker=true",
            "--providers.docker.exposedbydefault=false",
        ],
    },
    host={"PortBindings": {"80/tcp": [{"HostPort": "80"}], "443/tcp": [{"HostPort": "443"}]}},
    networks=["coolify"],
)


COOLIFY_LABELS = """\
caddy_0.encode=zstd gzip
caddy_0.handle_path.0_reverse_proxy={{upstreams 3000}}
caddy_0.handle_path=/*
caddy_0.header=-Server
caddy_0.try_files={path} /index.html /index.php
caddy_0=https://acme.example.com
caddy_ingress_network=coolify
coolify.managed=true
coolify.resourceName=front
traefik.enable=true
traefik.http.middlewares.gzip.compress=true
traefik.http.middlewares.redirect-to-https.redirectscheme.scheme=https
traefik.http.routers.http-0-k4w.entryPoints=http
traefik.http.routers.http-0-k4w.middlewares=redirect-to-https
traefik.http.routers.http-0-k4w.rule=Host(`acme.example.com`) && PathPrefix(`/`)
traefik.http.routers.http-0-k4w.service=http-0-k4w
traefik.http.routers.https-0-k4w.entryPoints=https
traefik.http.routers.https-0-k4w.middlewares=gzip
traefik.http.routers.https-0-k4w.rule=Host(`acme.example.com`) && PathPrefix(`/`)
traefik.http.routers.https-0-k4w.service=https-0-k4w
traefik.http.routers.https-0-k4w.tls.certresolver=letsencrypt
traefik.http.routers.https-0-k4w.tls=true
traefik.http.services.http-0-k4w.loadbalancer.server.port=3000
traefik.http.services.https-0-k4w.loadbalancer.server.port=3000"""


CADDY = container("coolify-proxy", {}, config={"Image": "lucaslorentz/caddy-docker-proxy:2.8-alpine"})


@pytest.mark.parametrize("proxy", [TRAEFIK, CADDY])
def test_projects_of_coolify_become_one_deployment_with_the_routes_of_its_proxy(proxy: Container) -> None:
    labels = {"coolify.projectName": "acme", "coolify.environmentName": "production"}
    app = container(
        "k4w-1234",
        compose("k4w-1234", "k4w", **labels) | dict(line.split("=", 1) for line in COOLIFY_LABELS.splitlines()),
        config={"Env": ["DATABASE_URL=postgres://postgres:secret1@q78uuid:5432/postgres"]},
    )
    data = container("q78uuid", compose("q78uuid", "q78uuid", **labels) | {"coolify.resourceName": "acme-db"})
    plan = planned(app, data, proxy)
    found = read_deployment(plan.converted.text).services
    assert plan.converted.deployment == "acme"
    (endpoint,) = found["front"].endpoints
    assert (endpoint.hosts, endpoint.protocol, endpoint.port) == (("acme.example.com",), "https", 3000)
    assert found["acme-db"].has_every_port
    assert "q78uuid" in found["acme-db"].network.aliases
    assert plan.remarks == ()


def test_an_app_of_kamal_has_its_accessories() -> None:
    proxy = container("kamal-proxy", {}, config={"Image": "basecamp/kamal-proxy:v0.8"}, networks=["kamal"])
    app = container("shop-web-4f3a", {"service": "shop", "role": "web", "destination": ""}, networks=["kamal"])
    mysql = container("shop-mysql", {"service": "shop-mysql"}, networks=["kamal"])
    other = container("blog-web-11aa", {"service": "blog", "role": "web", "destination": ""}, networks=["kamal"])
    found = group([proxy, app, mysql, other])
    assert {name: [one.name for one in project.members] for name, project in found.projects.items()} == {
        "blog": ["web"],
        "shop": ["web", "shop-mysql"],
    }
    assert found.routers == (proxy,)


@pytest.mark.parametrize(
    ("labels", "networks", "project", "service"),
    [
        ({"com.docker.stack.namespace": "s", "com.docker.swarm.service.name": "s_web"}, ["s_default"], "s", "web"),
        ({"com.docker.swarm.service.name": "blog-web-jxz2iy"}, ["dokploy-network"], "dokploy", "blog-web-jxz2iy"),
        ({}, ["bridge"], "name", "name"),
        ({}, ["mine"], "mine", "name"),
    ],
)
def test_other_containers_belong_together_if_they_share_a_network(
    labels: dict[str, str], networks: list[str], project: str, service: str
) -> None:
    one = container("name", labels, networks=networks)
    assert ([*group([one]).projects], service_name(one)) == ([project], service)


def test_programs_that_manage_docker_are_no_projects() -> None:
    names = ["coolify", "coolify-db", "coolify-realtime", "dokploy-postgres"]
    found = group([container(name, compose(name, "coolify")) for name in names])
    assert (found.projects, len(found.tools)) == ({}, 4)


def test_the_hosts_of_kamal_proxy_are_kept(tmp_path: Path) -> None:
    app = container("shop-web-4f3a", {"service": "shop", "role": "web", "destination": ""}, networks=["kamal"])
    options = {"hosts": ["shop.example.com"], "path_prefixes": ["/"], "tls_enabled": True}
    state = [
        {"name": "shop-web", "options": options, "active_targets": [f"{app.id[:12]}:3000"], "active_readers": None}
    ]
    (tmp_path / "kamal-proxy.state").write_bytes(msgspec.json.encode(state))
    mount = {"Type": "volume", "Source": str(tmp_path), "Destination": "/home/kamal-proxy/.config/kamal-proxy"}
    proxy = container(
        "kamal-proxy", {}, config={"Image": "basecamp/kamal-proxy:v0.9"}, networks=["kamal"], Mounts=[mount]
    )
    (web,) = services(proxy, app).values()
    found = [(one.protocol, one.hosts, one.port, one.expose) for one in web.endpoints]
    assert found == [("https", ("shop.example.com",), 3000, "public")]


def test_a_router_stops_only_with_everything_that_it_serves() -> None:
    rule = {"traefik.http.routers.a.rule": "Host(`a.example.com`)"}
    found = group([TRAEFIK, *(container(name, compose("web", name) | rule) for name in ("shop", "blog"))])
    assert routers_to_stop(found, ["shop", "blog"]) == (TRAEFIK,)
    with pytest.raises(ConflictError, match="zlayer import docker --switch shop blog"):
        routers_to_stop(found, ["shop"])


DOKPLOY_FILE = """\
http:
  routers:
    blog-web-jxz2iy-router-1:
      rule: Host(`blog.example.com`)
      service: blog-web-jxz2iy-service-1
      middlewares: [redirect-to-https]
      entryPoints: [web]
    blog-web-jxz2iy-router-websecure-1:
      rule: Host(`blog.example.com`)
      service: blog-web-jxz2iy-service-1
      entryPoints: [websecure]
      tls: {certResolver: letsencrypt}
  services:
    blog-web-jxz2iy-service-1:
      loadBalancer: {servers: [{url: "http://blog-web-jxz2iy:3000"}], passHostHeader: true}
"""
DOKPLOY_OWN = """\
http:
  routers:
    dokploy-router-app: {rule: Host(`panel.example.com`), service: dokploy-service-app, entryPoints: [web]}
  services:
    dokploy-service-app:
      loadBalancer: {servers: [{url: "http://dokploy:3000"}], passHostHeader: true}
"""
DOKPLOY_STATIC = """\
providers:
  swarm: {exposedByDefault: false, watch: true}
  docker: {exposedByDefault: false, watch: true, network: dokploy-network}
  file: {directory: /etc/dokploy/traefik/dynamic, watch: true}
entryPoints:
  web: {address: ":80"}
  websecure: {address: ":443", http3: {advertisedPort: 443}, http: {tls: {certResolver: letsencrypt}}}
"""
MIDDLEWARES = "http: {middlewares: {redirect-to-https: {redirectScheme: {scheme: https, permanent: true}}}}\n"


def test_apps_of_dokploy_have_the_hosts_in_the_files_of_its_proxy(tmp_path: Path) -> None:
    (tmp_path / "dynamic").mkdir()
    (tmp_path / "traefik.yml").write_text(DOKPLOY_STATIC)
    for name, text in (("blog", DOKPLOY_FILE), ("dokploy", DOKPLOY_OWN), ("middlewares", MIDDLEWARES)):
        (tmp_path / f"dynamic/{name}.yml").write_text(text)
    mounts = [
        {"Type": "bind", "Source": f"{tmp_path}/traefik.yml", "Destination": "/etc/traefik/traefik.yml"},
        {"Type": "bind", "Source": f"{tmp_path}/dynamic", "Destination": "/etc/dokploy/traefik/dynamic"},
        {"Type": "bind", "Source": "/var/run/docker.sock", "Destination": "/var/run/docker.sock"},
    ]
    ports = {f"{port}/tcp": [{"HostPort": str(port)}] for port in (80, 443)}
    proxy = container(
        "dokploy-traefik", {}, config={"Image": "traefik:v3.6.7"}, Mounts=mounts, host={"PortBindings": ports}
    )
    service = {"com.docker.swarm.service.name": "blog-web-jxz2iy", "com.docker.swarm.service.id": "s1"}
    app = container("blog-web-jxz2iy.1.abc", service, networks=["dokploy-network"])
    found = services(proxy, app)
    assert [*found] == ["blog-web-jxz2iy"]
    (endpoint,) = found["blog-web-jxz2iy"].endpoints
    assert (endpoint.protocol, endpoint.hosts, endpoint.port) == ("https", ("blog.example.com",), 3000)
    grouped = group([proxy, app])
    assert routers_to_stop(grouped, ["dokploy"], find_routed_by_files(grouped)) == (proxy,)


def test_files_outside_of_volumes_are_reported() -> None:
    changed = ["/app", "/app/uploads", "/app/uploads/a.png", "/app/uploads/2026", "/app/uploads/2026/b.png", "/tmp/x"]
    changed += ["/var", "/var/lib", "/var/lib/postgresql", "/var/lib/postgresql/data", "/run/nginx.pid", "/app/x.pyc"]
    assert written_folders(changed, database()) == ["/app/uploads"]
    assert written_folders(["/dump.rdb", "/usr", "/usr/sbin", "/usr/sbin/docker-init"], database()) == ["/dump.rdb"]


def members(*containers: Container) -> dict[str, dict[str, list[str]]]:
    """Return the names of the containers, by project and service."""
    return {
        name: {member.name: [one.short_name for one in member.containers] for member in project.members}
        for name, project in group(containers).projects.items()
    }


def coolify(resource: str, uuid: str, service: str) -> Container:
    labels = {"coolify.projectName": "acme", "coolify.resourceName": resource}
    return container(f"{service}-{uuid}", compose(service, uuid) | labels, networks=[uuid])


def test_resources_of_coolify_with_equal_services_become_separate_deployments() -> None:
    shop = [coolify("shop", "k8w", "web"), coolify("shop", "k8w", "db")]
    assert members(*shop, coolify("wiki", "q7c", "redis"), coolify("chat", "z2m", "redis")) == {
        "acme": {"web": ["web-k8w"], "db": ["db-k8w"]},
        "acme-chat": {"redis": ["redis-z2m"]},
        "acme-wiki": {"redis": ["redis-q7c"]},
    }


def test_the_proxy_of_a_public_database_of_coolify_moves_with_the_database() -> None:
    data = container("q78", compose("q78", "q78") | {"coolify.projectName": "acme", "coolify.resourceName": "db"})
    proxy = container("q78-proxy", compose("q78-proxy", "proxy"))
    assert "q78" in str(services(data, proxy)["q78-proxy"].extra_hosts)


@pytest.mark.parametrize(
    "difference",
    [
        {"Image": "sha256:pg"},
        {"config": {"Cmd": ["work"]}},
        {"config": {"Env": ["QUEUE=mail"]}},
        {"Mounts": [{"Type": "volume", "Source": "/v/own", "Destination": "/data"}]},
    ],
)
def test_only_equal_containers_are_replicas(difference: dict[str, Any]) -> None:
    equal = [container(name, compose("web")) for name in ("a", "b")]
    other = container("c", compose("web"), **difference)
    assert members(*equal, other) == {"shop": {"web": ["a", "b"], "web-2": ["c"]}}


def test_projects_with_similar_names_get_different_deployments() -> None:
    assert [*members(*(container(name, compose("web", name)) for name in ("my-app", "my_app")))] == [
        "my-app",
        "my_app-2",
    ]


def test_an_accessory_of_kamal_belongs_to_the_destination_that_uses_it() -> None:
    def app(destination: str, env: list[str]) -> Container:
        labels = {"service": "shop", "role": "web", "destination": destination}
        return container(f"shop-web-{destination}-4f3a", labels, networks=["kamal"], config={"Env": env})

    accessories = [container(name, {"service": name}, networks=["kamal"]) for name in ("shop-db", "shop-mail", "kv")]
    apps = [app("staging", ["DB_HOST=shop-db", "CACHE=redis://kv:6379/0"]), app("production", [])]
    assert {name: [*found] for name, found in members(*apps, *accessories).items()} == {
        "shop-production": ["web", "shop-mail"],
        "shop-staging": ["web", "shop-db", "kv"],
    }


@pytest.mark.parametrize(
    ("public", "own"),
    [
        ("postgres:17", "postgres:17"),
        ("shop_web", "shop_web:latest"),
        ("Registry.example:5000/team/web:v1@sha256:00", "registry.example-5000/team/web:v1"),
        ("[::1]:5000/web", "1-5000/web:latest"),
    ],
)
def test_an_image_gets_a_name_that_belongs_to_the_deployment(public: str, own: str) -> None:
    (web,) = services(container("web", compose("web"), config={"Image": public})).values()
    assert web.image.name == f"zlayer.local/shop/{own}"


def test_a_changed_entrypoint_keeps_a_command_that_equals_the_images() -> None:
    (db,) = services(database(Entrypoint=["wrapper"])).values()
    assert (db.command.entrypoint, db.command.args) == (("wrapper",), ("postgres",))


def test_text_beyond_ascii_arrives() -> None:
    (db,) = services(database(Env=["GREETING=grüß 🙂"])).values()
    assert db.env["GREETING"] == "grüß 🙂"


def test_udp_ports_stay_reachable() -> None:
    (db,) = services(database(ExposedPorts={"53/udp": {}, "5432/tcp": {}})).values()
    assert ([endpoint.port for endpoint in db.endpoints], db.has_every_port) == ([5432], True)


def test_a_setting_of_a_later_docker_is_named() -> None:
    host = {"FutureLimit": 7, "FutureFlag": False, "IpcMode": "host", "PidMode": "", "Runtime": "runsc"}
    places = [remark.partition(":")[0] for remark in planned(container("a", compose("router-a"), host=host)).remarks]
    assert sorted(places) == [f"services.router-a.{key}" for key in ("future_limit", "ipc", "runtime")]


def test_the_password_in_the_command_of_redis_becomes_a_secret() -> None:
    config = {"Image": "redis:7", "Cmd": ["redis-server", "--requirepass", "swordfish"]}
    converted = planned(container("cache", compose("cache"), config=config)).converted
    assert (converted.secrets, "swordfish" in converted.text) == ({"shop-cache-password": "swordfish"}, False)


def inventory_of(plan: Planned) -> Inventory:
    return take_inventory(plan, read_deployment(plan.converted.text), ())


@pytest.mark.parametrize(
    ("driver", "options", "shown"),
    [
        ("local", {"type": "nfs", "o": "addr=192.0.2.7", "device": ":/export"}, "nfs :/export"),
        ("local", {"type": "cifs", "o": "username=u,password=hidden", "device": "//nas/data"}, "cifs //nas/data"),
        ("local", {"type": "ext4", "device": "/dev/sdb1"}, "ext4 /dev/sdb1"),
        ("rclone:latest", {}, "the driver rclone:latest"),
    ],
)
def test_a_volume_that_is_in_no_folder_prevents_the_switch(driver: str, options: dict[str, str], shown: str) -> None:
    plan = planned(database(), volumes=(Volume("shop_data", driver, options=options),))
    (obstacle,) = inventory_of(plan).obstacles
    assert f"the volume shop_data from {shown} only" in obstacle.why


def test_shifted_owners_prevent_the_switch() -> None:
    plan = planned(database())
    host = msgspec.structs.replace(plan.facts.host, info=Info(security_options=["name=userns"]))
    (obstacle,) = inventory_of(
        msgspec.structs.replace(plan, facts=msgspec.structs.replace(plan.facts, host=host))
    ).obstacles
    assert "wrong owners" in obstacle.why


def test_a_file_that_is_older_than_the_containers_prevents_the_switch() -> None:
    plan = planned(container("web", compose("web")))
    older = read_deployment(plan.converted.text.replace("web:v1", "web:v0"))
    (obstacle,) = take_inventory(plan, older, ()).obstacles
    assert "older than the containers" in obstacle.why


def test_a_folder_that_is_replaced_between_two_passes_fails_the_copy(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    passes = FolderPasses(tmp_path / "data", is_compressed=False)
    passes.measure()
    (tmp_path / "data").rename(tmp_path / "unmounted")
    (tmp_path / "data").mkdir()
    with pytest.raises(HostError, match="unmounted or replaced"):
        next(passes.read(EMPTY, is_last=True))


def test_a_switch_without_a_terminal_asks_for_yes_before_it_reads_docker(tmp_path: Path) -> None:
    words = ["--switch", "shop", "--host", f"unix://{tmp_path}/none.sock"]
    result = CliRunner().invoke(import_docker, words, env={"ZLAYER_AUTO_CONFIRM": None})
    assert (result.exit_code, "add --yes" in result.output) == (2, True)


def test_a_kept_file_prevents_the_switch_if_docker_has_changed_but_not_if_it_was_edited(tmp_path: Path) -> None:
    def plan(*env: str) -> Planned:
        mounts = [{"Type": "bind", "Source": str(page), "Destination": "/index.html", "RW": False}]
        return planned(container("web", compose("web"), config={"Env": ["TOKEN=first", *env]}, Mounts=mounts))

    def check(*env: str) -> Inventory:
        inventory = Inventory()
        check_kept_file(plan(*env), file, inventory)
        return inventory

    page = tmp_path / "index.html"
    page.write_text("old")
    file, _ = write_files(plan("MODE=one"), tmp_path)
    file.write_text(file.read_text().replace("MODE: one", "MODE: mine"))
    assert check("MODE=one") == Inventory()
    assert "shop-token" in check("MODE=one", "TOKEN=second").remarks[0]
    page.write_text("new")
    assert check("MODE=two").obstacles[0].why.endswith("other web.env, web.files")
    file.write_text(file.read_text().partition("\n")[2])
    assert (check("MODE=two").obstacles, "web.env, web.files" in check("MODE=two").remarks[0]) == ([], True)


def test_a_text_file_that_the_app_has_written_prevents_the_switch(tmp_path: Path) -> None:
    (tmp_path / "state.json").write_text("{}")
    mounts = [{"Type": "bind", "Source": str(tmp_path / "state.json"), "Destination": "/state.json", "RW": True}]
    state = {"Running": True, "Status": "running", "StartedAt": "2001-01-01T00:00:00Z"}
    (obstacle,) = inventory_of(planned(container("web", compose("web"), Mounts=mounts, State=state))).obstacles
    assert "could not write /state.json" in obstacle.why


def test_the_way_back_restores_restart_policies() -> None:
    both = container("a", {}, host={"RestartPolicy": {"Name": "always"}}), container("b", {})
    assert describe_way_back(["s"], both) == "zlayer down s && docker update --restart always a && docker start a b"


def test_a_deployment_with_the_same_name_may_be_another_app(tmp_path: Path) -> None:
    plan = planned(container("web", compose("web")))
    file, _ = write_files(plan, tmp_path)
    client = SimpleNamespace(is_remote=False, has_deployment=bool)
    with pytest.raises(ConflictError, match="another app, change `deployment:`"):
        plan_move(client, plan, file, read_deployment(plan.converted.text), Inventory())


def test_a_network_that_is_shared_with_another_project_is_named() -> None:
    both = [container(name, compose(name, f"{name}s"), networks=["shared"]) for name in ("front", "api")]
    grouped = group(both)
    remarks = plan_project(grouped.projects["fronts"], grouped, Host(tuple(both), IMAGES, {})).remarks
    assert any("shares a network with api" in remark for remark in remarks)
