"""Typical compose projects become equivalent deployment files, with remarks about everything without an equivalent."""

import contextlib
import json
from pathlib import Path
from typing import Any

import pytest
from rig.cli.pasting import damaged, data_of, places
from rig.convert.compose_projects import NAMES, PROJECTS, files_of

from zlayer.config import SpecLimits
from zlayer.convert import Converted, Disk, Needs, convert
from zlayer.errors import SpecError
from zlayer.model.deployment import (
    CommandCheck,
    Deployment,
    Endpoint,
    ExtraHost,
    FixedScale,
    PerNodeScale,
    Placement,
)
from zlayer.spec import check_served, parse


def read(path: str) -> bytes | None:
    """Read files of the projects, not those of this machine."""
    return Path(path).read_bytes() if path.startswith(str(PROJECTS)) and Path(path).is_file() else None


def names_in(path: str) -> list[str] | None:
    return [one.name for one in Path(path).iterdir()] if Path(path).is_dir() else None


def made(name: str, *profiles: str, **environment: str) -> Converted:
    return convert(files_of(PROJECTS / name), Disk(read, names_in), environment, frozenset(profiles))


def deployment(found: Converted) -> Deployment:
    return parse(found.text, source="file", limits=SpecLimits()).require()


def of_text(text: str, **files: str) -> Converted:
    """Convert one compose file. `files`: other files in its folder."""
    there = {"/srv/shop/compose.yaml": text, **{f"/srv/shop/{name}": one for name, one in files.items()}}
    disk = Disk(lambda path: there[path].encode() if path in there else None, lambda _: None)
    return convert(("/srv/shop/compose.yaml",), disk, {})


@pytest.mark.parametrize("name", NAMES)
def test_a_project_becomes_a_valid_supported_file(name: str) -> None:
    found = made(name)
    parsed = parse(found.text, source=name, limits=SpecLimits())
    assert parsed.errors == ()
    assert check_served(parsed) == ((), ())
    assert all(remark.line > 0 and remark.text and remark.source.startswith(str(PROJECTS)) for remark in found.remarks)


# by project: a path in the records, and the expected value
FACTS: dict[str, dict[str, Any]] = {
    "adblock": {
        "pihole.endpoints": [("tcp", 53, 53), ("udp", 53, 53), ("http", 80, 80)],
        "pihole.extra_hosts": [],
        "unbound.endpoints": [("udp", 5335, None), ("tcp", 5335, None)],
        "unbound.image.name": "klutchell/unbound:1.21.1",
    },
    "analytics": {
        "plausible.extra_hosts.0": ("plausible_db", "plausible-db"),  # the default in its image
        "plausible.depends.1.condition": "ready",
        "plausible-events-db.ulimits.nofile.soft": 262144,
        "plausible-events-db.files.0.target": "/etc/clickhouse-server/config.d/low-resources.xml",
        "plausible-events-db.endpoints": [("tcp", 8123, None), ("tcp", 9000, None)],
    },
    "automation": {
        "n8n.endpoints": [("http", 5678, 5678), ("https", 5678, None)],
        "n8n.endpoints.1.hosts": ("n8n.example.com",),
        "n8n.env.WEBHOOK_URL": "https://n8n.example.com/",
    },
    "community": {
        "db.shm_size_bytes": 256 << 20,
        "web.volumes.0.source": "./public/system",
        "sidekiq.volumes.0.source": "./public/system",
        "sidekiq.endpoints": [],
        "web.endpoints.0.listen_address": "127.0.0.1",
        "streaming.env.DB_HOST": "db",
    },
    "documents": {
        "mongo.files.0.target": "/docker-entrypoint-initdb.d/init-mongo.js",
        "mongo.health.start_grace_s": 40.0,
        "mongo-express.env.ME_CONFIG_BASICAUTH": "false",
    },
    "flask": {
        "db.endpoints": [("tcp", 3306, None), ("tcp", 33060, None)],
        "backend.files.0.secret": "flask-db-password",
        "proxy.image.name": "flask-proxy",
    },
    "laravel": {
        "laravel-test.endpoints.0": ("http", 80, 80),
        "laravel-test.volumes.0.source": ".",
        "mysql.health.check": CommandCheck(argv=("mysqladmin", "ping", "-ppassword")),
    },
    "media": {
        "jellyfin.volumes.2.host": "/srv/media",
        "jellyfin.endpoints.1": ("udp", 7359, 7359),
        "qbittorrent.network.share": "gluetun",
        "qbittorrent.endpoints": [("http", 8080, 8080), ("tcp", 6881, 6881), ("udp", 6881, 6881)],
        "gluetun.endpoints": [],
    },
    "papers": {
        "webserver.env.USERMAP_UID": "1000",
        "webserver.endpoints.0": ("http", 8000, 8010),
        "gotenberg.endpoints": [("tcp", 3000, None)],
    },
    "photos": {
        "server.volumes.0.source": "./library",
        "database.volumes.0.source": "./postgres",
        "redis.image.name": "docker.io/valkey/valkey:8-bookworm",
    },
    "rails": {
        "web.endpoints": [("http", 3000, 3000)],
        "sidekiq.endpoints": [],  # a worker process built from the web server's Dockerfile; it does not listen
        "sidekiq.env.MALLOC_ARENA_MAX": "2",
        "db.endpoints": [("tcp", 5432, None)],
    },
    "tables": {"pgadmin.extra_hosts.0": ("postgres_container", "postgres"), "pgadmin.endpoints.0": ("http", 80, 5050)},
    "upkeep": {"uptime-kuma.volumes.0.source": "./data", "uptime-kuma.logs.max_files": 3},
    "workflow": {
        "airflow-init.rtype": "job",
        "airflow-init.user": "0:0",
        "airflow-webserver.depends.2.condition": "completed",
        "airflow-scheduler.volumes.0.source": "./dags",
        "airflow-scheduler.endpoints": [],
    },
    "backend": {
        "studio.extra_hosts.0": ("studio", "0.0.0.0"),  # its health check uses its own name
        "kong.files.0.target": "/home/kong/temp.yml",
        "rest.env.PGRST_DB_URI": "postgres://authenticator:well-kept@db:5432/postgres",
        "db.depends": (),  # vector only reads Docker's logs
    },
    "cameras": {
        "frigate.devices.0.path": "/dev/dri",
        "frigate.shm_size_bytes": 512 << 20,
        "frigate.volumes.2.tmpfs": True,
    },
    "chat": {
        "synapse.endpoints": [("tcp", 8448, 8448), ("https", 8008, None)],
        "synapse.endpoints.1.hosts": ("chat.example.com",),
        "coturn.network.host": True,
    },
    "dns": {
        "adguard.endpoints.1": ("udp", 53, 53),
        "adguard.endpoints.4": ("http", 80, 3080),
        "adguard.endpoints.5.listen_address": "127.0.0.1",
    },
    "identity": {
        "server.endpoints": [("http", 9000, 9000), ("tcp", 9443, 9443)],
        "worker.endpoints": [],
        "worker.command.args": ("worker",),
        "worker.env.AUTHENTIK_POSTGRESQL__PASSWORD": "well-kept",
    },
    "models": {
        "ollama.devices.0.path": "nvidia.com/gpu=0",
        "open-webui.endpoints": [("http", 8080, 3000)],
    },
    "movies": {"jellyfin.devices.0.path": "/dev/dri", "jellyfin.volumes.1.tmpfs": True},
    "stats": {"umami.init_process": True, "umami.depends.0.condition": "ready"},
    "watch": {
        "server-db-init.rtype": "job",
        "zabbix-server.depends.0.condition": "completed",
        "zabbix-server.env.DB_SERVER_HOST": "postgres-database",
        "zabbix-server.extra_hosts.0": ("postgres-database", "postgres-server"),
        "zabbix-server.resources.reserve.memory_bytes": 512 << 20,
        "zabbix-server.files.1.secret": "watch-POSTGRES_PASSWORD",
    },
    "wiki": {
        "https-portal.endpoints": [("http", 80, 80), ("tcp", 443, 443)],
        "https-portal.depends.0.condition": "started",
        "redis.files.0.content": "save 60 1\nappendonly yes\n",
    },
    "blog": {
        "wordpress.endpoints.0": ("http", 80, 8080),
        "wordpress.depends.0.condition": "started",
        "db.command.args": ("--character-set-server=utf8mb4", "--collation-server=utf8mb4_unicode_ci"),
        "db.endpoints.0": ("tcp", 3306, None),
    },
    "cloud": {
        "app.stop.grace_s": 90.0,
        "db.files.0.secret": "cloud-db_root",
        "app.volumes.1.size_bytes": 64 << 20,
        "app.endpoints.0": ("http", 80, 8080),
    },
    "django": {
        "migrate.rtype": "job",
        "web.depends.0.condition": "ready",
        "web.depends.2.condition": "completed",
        "web.env.DB_HOST": "shop_db",
        "web.extra_hosts.0": ("shop_db", "shop-db"),
        "worker.endpoints": [],
        "shop-db.env.POSTGRES_DB": "shop_db",
        "worker.scale": FixedScale(replicas=2),
    },
    "edge": {"whoami.endpoints.0.hosts": ("whoami.example.com",), "whoami.endpoints.0.port": 2001},
    "ghost": {"db.volumes.0.name": "db"},
    "git": {"server.extra_hosts.0": ("gitea-db", "db"), "server.endpoints.1": ("tcp", 22, 2222)},
    "home": {
        "zigbee2mqtt.devices.0.path": "/dev/ttyACM0",
        "homeassistant.privileged": True,
        "homeassistant.endpoints": [],
        "homeassistant.network.host": True,
    },
    "layered": {
        "web.env": {"LANG": "C.UTF-8", "MODE": "production", "CACHE": "cache:6379"},
        "web.stop.signal": "SIGINT",
        "web.image.name": "example/web:7.1",
        "web.resources.memory_bytes": 512 << 20,
        "cache.endpoints.0": ("tcp", 6379, None),
    },
    "login": {"postgres.health.start_grace_s": 30.0, "postgres.volumes.0.tmpfs": True},
    "monitoring": {
        "grafana.env.GF_SECURITY_ADMIN_PASSWORD": "$E:GRAFANA_PASSWORD",
        "prometheus.files.0.target": "/etc/prometheus/prometheus.yml",
        "node-exporter.volumes.0.host": "/",
        "node-exporter.volumes.0.read_only": True,
    },
    "node-app": {
        "app.env.DATABASE_URL": "postgres://app:well-kept@postgres:5432/app",
        "app.env.NODE_ENV": "production",
        "app.env.SESSION_SECRET": "a$b",
        "app.endpoints.0": ("http", 3000, 3000),
        "postgres.image.name": "postgres:16-alpine",
        "postgres.health.check": CommandCheck(argv=("/bin/sh", "-c", "pg_isready -U ${POSTGRES_USER}")),
    },
    "objects": {"buckets.rtype": "job", "buckets.command.entrypoint.0": "/bin/sh"},
    "php": {"php.endpoints.0": ("tcp", 9000, None), "nginx.files.0.mode": 0o444, "nginx.volumes.0.read_only": True},
    "profiles": {"orders.endpoints.0": ("tcp", 8081, None)},
    "queue": {"ui.extra_hosts.0": ("broker", "kafka"), "kafka.endpoints.1": ("tcp", 29092, None)},
    "search": {"elasticsearch.ulimits.memlock.soft": -1, "elasticsearch.resources.memory_bytes": 1 << 30},
    "static": {"web.files.1.target": "/usr/share/nginx/html/index.html"},
    "swarm": {
        "api.scale": FixedScale(replicas=4),
        "api.placement.node_selector": {"zone": "east"},
        "api.resources.reserve.memory_bytes": 128 << 20,
        "api.update.max_parallel": 2,
        "api.files.1.target": "/run/secrets/key",
    },
    "tracing": {"jaeger.endpoints.2": ("tcp", 4318, 4318), "hotrod.resources.cpu_millicores": 250},
    "vault": {"vaultwarden.endpoints": [("https", 80, None)], "vaultwarden.endpoints.0.hosts": ("vault.example.com",)},
}


@pytest.mark.parametrize(("name", "place"), [(name, place) for name, facts in FACTS.items() for place in facts])
def test_a_project_is_converted_to_the_expected_records(name: str, place: str) -> None:
    value: Any = deployment(made(name)).services
    for part in place.split("."):
        value = value[part] if isinstance(value, dict) else value[int(part)] if part.isdigit() else getattr(value, part)
    expected = FACTS[name][place]
    assert ([*map(shown, value)] if isinstance(expected, list) else shown(value)) == expected


def shown(value: Any) -> Any:
    """Return endpoints and lines of /etc/hosts in a short form."""
    if isinstance(value, Endpoint):
        return value.protocol, value.port, value.listen
    return (value.name, value.ip) if isinstance(value, ExtraHost) else value


@pytest.mark.parametrize(
    ("name", "line", "told"),
    [
        ("static", 9, "TZ"),
        ("django", 38, "its name is shop-db now; the other services still reach it as shop_db"),
        ("edge", 3, "left out: the node routes hosts by itself"),
        ("monitoring", 26, "/ is mounted from the node"),
        ("login", 10, "KEYCLOAK_ADMIN_PASSWORD"),
        ("login", 13, "host.docker.internal"),
        ("swarm", 12, "node.role == worker"),
        ("profiles", 9, "--profile tools"),
        ("analytics", 44, "they have no value: TOTP_VAULT_KEY DISABLE_REGISTRATION"),
        ("vault", 8, "the node does what its Caddyfile says"),
        ("upkeep", 21, "left out: with `pull_policy: always`"),
        ("upkeep", 41, "`zlayer volume backup`"),
        ("workflow", 99, "--profile flower"),
        ("backend", 86, "it reads logs from Docker"),
        ("watch", 25, "--profile full"),
    ],
)
def test_keys_without_an_equivalent_have_a_remark_with_their_line(name: str, line: int, told: str) -> None:
    assert [one for one in made(name).remarks if one.line == line and told in one.text], made(name).remarks


SECRET = "zlayer secret set {0} --from-file {1} --grant {2}"


@pytest.mark.parametrize(
    ("name", "needs"),
    [
        ("cloud", Needs(commands=(SECRET.format("cloud-db_root", PROJECTS / "cloud/db_root.txt", "cloud"),))),
        ("home", Needs(settings={"allow_host_network": (), "allow_privileged": (), "allow_device": ("/dev/ttyACM0",)})),
        ("monitoring", Needs(settings={"allow_host_network": ()}, variables=("GRAFANA_PASSWORD",))),
        ("node-app", Needs(images=(("app", "node-app-app"),))),
        ("upkeep", Needs(settings={"allow_capability": ("NET_ADMIN",)})),
        ("automation", Needs(settings={"acme_agree_terms": ()})),
        (
            "media",
            Needs(
                settings={
                    "allow_capability": ("NET_ADMIN",),
                    "allow_device": ("/dev/net/tun",),
                    "allow_host_path": ("/srv/media",),
                }
            ),
        ),
        ("blog", Needs()),
    ],
)
def test_prerequisites_are_listed(name: str, needs: Needs) -> None:
    found = made(name).needs
    assert {key: value for key, value in found.settings.items() if key != "allow_host_path" or name == "media"} == (
        needs.settings
    )
    assert (found.variables, found.images, found.commands) == (needs.variables, needs.images, needs.commands)


def test_a_password_in_a_command_has_a_remark() -> None:
    words = """\
services:
  api: {image: api, environment: {REDIS_PASSWORD: "${PASSWORD}"}}
  cache:
    image: redis:7
    command: redis-server --requirepass ${PASSWORD}
"""
    found = of_text(words, **{".env": "PASSWORD=planted-one"})
    [told] = [one for one in found.remarks if one.line == 5]
    assert (told.place, "REDIS_PASSWORD" in told.text) == ("services.cache.command", True)
    assert "planted" not in str(found.remarks)
    assert of_text(words).needs.gaps == ("services.cache.command.args: PASSWORD",)


def test_a_selected_profile_converts_its_services() -> None:
    assert {"seed", "debug"} <= deployment(made("profiles", "tools")).services.keys()
    assert "debug" in deployment(made("profiles", "*")).services


def test_variables_of_the_caller_take_precedence_over_the_file() -> None:
    found = deployment(made("node-app", APP_PORT="8123", NODE_ENV="test"))
    assert (found.services["app"].endpoints[0].listen, found.services["app"].env["NODE_ENV"]) == (8123, "test")


def test_remarks_show_no_secrets() -> None:
    for name in NAMES:
        assert not [one for one in made(name).remarks if "well-kept" in str(one) or "change-me" in str(one)]


def test_a_port_on_localhost_does_not_become_public() -> None:
    found = of_text("services: {db: {image: postgres, ports: ['127.0.0.1:5432:5432']}}")
    endpoint = deployment(found).services["db"].endpoints[0]
    assert (endpoint.listen_address, endpoint.listen) == ("127.0.0.1", 5432)


@pytest.mark.parametrize(
    "more",
    [
        "healthcheck: {test: 'curl -f http://localhost:4711/up'}",
        "healthcheck: {test: [CMD, python3, -c, \"connect(('127.0.0.1', 4711))\"]}",
        "environment: {PORT: 4711}",
        "expose: [4711]",
    ],
)
def test_the_port_comes_from_the_services_own_configuration(more: str) -> None:
    found = of_text(f"services: {{web: {{image: web, depends_on: [own]}}, own: {{image: example/own, {more}}}}}")
    assert [one.port for one in deployment(found).services["own"].endpoints] == [4711]
    assert found.remarks == ()


def test_the_port_comes_from_the_dockerfile() -> None:
    text = "services: {web: {image: web, depends_on: [own]}, own: {build: ./own}}"
    found = of_text(text, **{"own/Dockerfile": "FROM scratch\nEXPOSE 4711/tcp 4712\n"})
    assert [one.port for one in deployment(found).services["own"].endpoints] == [4711]


def test_a_later_file_removes_and_replaces_values() -> None:
    over = "services: {web: {ports: !override ['8081:80'], user: !reset null, labels: !reset {}}}"
    there = {
        "/srv/shop/compose.yaml": "services: {web: {image: web, ports: ['8080:80'], user: a, labels: [a=b]}}",
        "/srv/shop/over.yaml": over,
    }
    disk = Disk(lambda path: there[path].encode() if path in there else None, lambda _: None)
    web = deployment(convert((*there,), disk, {"COMPOSE_PROJECT_NAME": "other"})).services["web"]
    assert ([one.listen for one in web.endpoints], web.user, web.labels) == ([8081], None, {})


def test_the_tag_of_an_image_is_not_a_port() -> None:
    found = of_text("services: {postgres: {image: 'postgres:16'}, backup: {image: 'postgres:16', links: [postgres]}}")
    assert [one.port for one in deployment(found).services["postgres"].endpoints] == [5432]


def test_an_image_with_a_similar_name_has_no_default_port() -> None:
    found = of_text("services: {metrics: {image: example/redis-exporter}}")
    assert deployment(found).services["metrics"].endpoints == ()


@pytest.mark.parametrize(
    ("more", "rtype"),
    [("restart: 'no'", "job"), ("restart: 'no', ports: ['80:80']", "service"), ("user: a", "service")],
)
def test_a_service_without_restarts_and_clients_is_a_job(more: str, rtype: str) -> None:
    found = of_text(f"services: {{seed: {{image: example/seed, {more}}}}}")
    assert deployment(found).services["seed"].rtype == rtype


def test_a_service_that_others_use_is_not_a_job() -> None:
    found = of_text("services: {db: {image: own/db, restart: 'no'}, web: {image: web, environment: {DB_HOST: db}}}")
    assert deployment(found).services["db"].rtype == "service"


def hosts(found: Converted, name: str) -> dict[str, str]:
    return {one.name: one.ip for one in deployment(found).services[name].extra_hosts}


def test_old_names_still_reach_a_service() -> None:
    text = """\
services:
  my_db: {image: postgres, container_name: the-db, networks: {back: {aliases: [sql, unused]}}}
  web: {image: web, environment: {A: 'Host=sql', B: the-database}}
  own: {build: ., links: ['my_db:database']}
"""
    found = of_text(text)
    assert hosts(found, "web") == {"my_db": "my-db", "sql": "my-db"}  # the text of the service is unchanged
    assert hosts(found, "own") == dict.fromkeys(("my_db", "the-db", "sql", "unused", "database"), "my-db")
    assert hosts(found, "my-db") == {}


def test_a_folder_of_the_project_is_a_source_whatever_its_name() -> None:
    text = "services: {a: {image: a, volumes: ['./a/../b/:/b', './.pgdata:/pg', '../files:/f', 'data:/data']}}"
    volumes = deployment(of_text(text)).services["a"].volumes
    assert [one.source or one.name for one in volumes] == ["./b", "./.pgdata", "../files", "data"]


def test_anonymous_volumes_with_the_same_last_name_are_separate() -> None:
    volumes = deployment(of_text("services: {a: {image: a, volumes: [/x/cache, /y/cache, /z]}}")).services["a"].volumes
    assert (len({one.name for one in volumes}), volumes[2].name) == (3, "a-z")


def test_replicas_share_their_volumes() -> None:
    service = deployment(of_text("services: {a: {image: a, scale: 3, volumes: ['d:/d', './e:/e']}}")).services["a"]
    assert (service.scale.replicas, [one.shared for one in service.volumes]) == (3, [True, True])


def test_a_default_capability_needs_no_setting() -> None:
    found = of_text("services: {a: {image: a, cap_add: [CHOWN, NET_ADMIN]}}")
    assert found.needs.settings == {"allow_capability": ("NET_ADMIN",)}


@pytest.mark.parametrize(
    ("service", "port"),
    [
        ("image: 'nextcloud:29', entrypoint: /cron.sh", None),
        ("image: 'postgres:16', command: sh -c 'while pg_dump -h db; do sleep 1d; done'", None),
        ("image: 'wordpress:cli', command: wp cron event run", None),
        ("image: 'redis:7', command: sh -c 'redis-server --requirepass $$PASSWORD'", 6379),
        ("image: 'postgres:16', command: postgres -c max_connections=200", 5432),
    ],
)
def test_a_client_with_a_servers_image_has_no_port(service: str, port: int | None) -> None:
    found = deployment(of_text(f"services: {{own: {{{service}}}, web: {{image: web}}}}"))
    assert [one.port for one in found.services["own"].endpoints] == ([port] if port else [])


@pytest.mark.parametrize(
    ("command", "rtype"),
    [
        ("sh -c 'sleep 3; mc mb store/uploads; exit 0;'", "job"),
        ("python manage.py migrate", "job"),
        ("sh -c 'python manage.py migrate && gunicorn shop'", "service"),
        ("npm start", "service"),
    ],
)
def test_a_command_that_is_known_to_exit_makes_a_job(command: str, rtype: str) -> None:
    found = deployment(of_text(f'services: {{own: {{image: own, command: "{command}"}}}}'))
    assert found.services["own"].rtype == rtype


def test_swarms_placement_is_converted() -> None:
    placement = "{max_replicas_per_node: 2, constraints: [node.hostname==web-1, node.labels.disk == ssd]}"
    text = f"services:\n  api:\n    image: api\n    deploy: {{placement: {placement}}}\n"
    text += "  agent: {image: agent, deploy: {mode: global}}\n"
    services = deployment(of_text(text)).services
    assert services["api"].placement == Placement(max_per_node=2, nodes=("web-1",), node_selector={"disk": "ssd"})
    assert services["agent"].scale == PerNodeScale()


@pytest.mark.parametrize(
    ("keys", "names"),
    [
        ("gpus: all", ["all"]),
        (
            "deploy: {resources: {reservations: {devices: [{driver: nvidia, count: 2, capabilities: [gpu]}]}}}",
            ["0", "1"],
        ),
        ("deploy: {resources: {reservations: {devices: [{device_ids: ['3'], capabilities: [gpu]}]}}}", ["3"]),
    ],
)
def test_graphics_cards_are_converted(keys: str, names: list[str]) -> None:
    found = of_text(f"services: {{ai: {{image: ai, {keys}}}}}\n")
    assert [device.path for device in deployment(found).services["ai"].devices] == [
        f"nvidia.com/gpu={name}" for name in names
    ]
    assert found.needs.settings == {"allow_device": ("nvidia.com/gpu",)}


def test_programs_of_the_machine_stay_reachable() -> None:
    keys = "extra_hosts: ['host.docker.internal:host-gateway'], environment: {DB: 'pg://host.docker.internal:5432/a'}"
    found = of_text(f"services: {{web: {{image: web, {keys}}}}}\n")
    assert deployment(found).services["web"].network.host_ports == (5432,)
    assert found.needs.settings == {"allow_host_port": ("5432",)}


def test_names_on_the_network_of_another_project_keep_working() -> None:
    text = """services:
  web:
    image: web
    expose: [8080]
    environment: {DATABASE_URL: "postgres://a:b@shared_pg:5432/a", REDIS_HOST: cache, OWN: "http://web:8080/"}
    networks: [infra]
networks: {infra: {external: true, name: infra_default}}
"""
    web = deployment(of_text(text)).services["web"]
    assert [(host.name, host.target) for host in web.extra_hosts] == [
        ("shared_pg", "shared-pg.infra"),
        ("cache", "cache.infra"),
    ]
    assert [endpoint.exposure for endpoint in web.endpoints] == ["cluster"]


def test_a_variable_without_a_value_is_empty_if_there_is_a_dotenv_file() -> None:
    text = "services: {web: {image: web, environment: {A: '${NONE}'}}}"
    assert deployment(of_text(text)).services["web"].env == {"A": "$E:NONE"}
    found = of_text(text, **{".env": "B=1\n"})
    assert deployment(found).services["web"].env == {"A": ""}
    assert ["NONE has no value" in one.text for one in found.remarks] == [True]


def test_a_variable_that_is_missing_inside_a_value_has_a_remark() -> None:
    found = of_text("services:\n  web:\n    image: web\n    volumes:\n      - $HERE/config:/config\n")
    assert next((one.line, "HERE has no value" in one.text) for one in found.remarks) == (4, True)


def test_an_override_file_that_is_not_given_has_a_remark() -> None:
    text = "services: {web: {image: web}}"
    assert [
        one.text for one in of_text(text, **{"compose.override.yaml": text}).remarks if "compose.override" in one.text
    ]


def test_dockers_name_server_in_a_file_has_a_remark() -> None:
    text = "services: {web: {image: nginx, volumes: ['./a.conf:/etc/nginx/a.conf']}}"
    found = of_text(text, **{"a.conf": "resolver 127.0.0.11;\nlocation / { proxy_pass http://$app:80; }\n"})
    assert ["without `resolver`" in one.text for one in found.remarks] == [True]


def test_invalid_values_are_left_out_with_a_remark() -> None:
    found = of_text("services:\n  web:\n    image: web\n    user: a b\n    hostname: a!b\n")
    assert deployment(found).services["web"].user is None
    assert [one.line for one in found.remarks] == [4, 5]


def test_only_the_invalid_item_of_a_list_is_left_out() -> None:
    found = of_text("services: {web: {image: web, cap_add: [NET_RAW], extra_hosts: ['a:1.2.3.4', 'b:nowhere']}}")
    assert [one.name for one in deployment(found).services["web"].extra_hosts] == ["a"]
    assert any("nowhere" in one.text for one in found.remarks)


def test_volumes_and_order_follow_other_services() -> None:
    found = deployment(
        of_text(
            "services: {web: {image: web, links: ['db:sql'], volumes_from: ['db:ro']}, "
            "db: {image: db, volumes: ['data:/d', {type: volume, source: more, target: /m}]}}"
        )
    ).services["web"]
    assert [(one.service, one.condition) for one in found.depends] == [("db", "started")]
    assert [(one.name, one.target, one.read_only) for one in found.volumes] == [
        ("data", "/d", True),
        ("more", "/m", True),
    ]


@pytest.mark.parametrize(
    ("volume", "expected"),
    [
        ("/:/host", ("/", True)),
        ("/var/log:/logs", ("/var/log", False)),
        ("kept:/k", ("/srv/kept", False)),  # a volume that mounts a folder of the machine
    ],
)
def test_folders_of_the_machine_are_mounted(volume: str, expected: tuple[str, bool]) -> None:
    text = f"services: {{web: {{image: web, volumes: ['{volume}']}}}}\n"
    options = "volumes: {kept: {driver_opts: {type: none, o: bind, device: /srv/kept}}}"
    found = of_text(text + options)
    assert [(one.host, one.read_only) for one in deployment(found).services["web"].volumes] == [expected]
    assert found.needs.settings == {"allow_host_path": (expected[0],)}


@pytest.mark.parametrize(
    ("keys", "name"),
    [
        ("hostname: mail.example.com", "mail.example.com"),
        ("hostname: mail, domainname: example.com", "mail.example.com"),
        ("hostname: my_mail", "my-mail"),
    ],
)
def test_a_mail_server_keeps_its_domain(keys: str, name: str) -> None:
    found = of_text(f"services: {{mail: {{image: mail, expose: [25], {keys}}}}}")
    assert (deployment(found).services["mail"].hostname, found.remarks) == (name, ())


def test_a_health_check_may_have_useless_arguments() -> None:
    found = of_text("services: {db: {image: postgres, healthcheck: {test: [CMD-SHELL, pg_isready, -U, x]}}}")
    assert deployment(found).services["db"].health.check == CommandCheck(
        argv=("/bin/sh", "-c", "pg_isready", "-U", "x")
    )


def test_an_image_without_its_variable_is_refused() -> None:
    with pytest.raises(SpecError, match=r"compose.yaml:1.*TAG has no value"):
        of_text("services: {web: {image: 'web:${TAG}'}}")


def test_nginx_finds_services_without_dockers_name_server() -> None:
    """As in the example of Nextcloud's image for PHP-FPM."""
    text = "services: {web: {image: nginx, volumes: ['./a.conf:/etc/nginx/nginx.conf:ro']}}"
    config = "http {\n  resolver 127.0.0.11 valid=2s;\n  upstream php {\n    server app:9000 resolve;\n  }\n}\n"
    found = of_text(text, **{"a.conf": config})
    (file,) = deployment(found).services["web"].files
    assert file.content == "http {\n  upstream php {\n    server app:9000;\n  }\n}\n"
    assert found.remarks == ()


def test_a_private_key_becomes_a_secret() -> None:
    text = "services: {web: {image: web, volumes: ['./tls.key:/etc/tls.key:ro']}}"
    found = of_text(text, **{"tls.key": "-----BEGIN PRIVATE KEY-----\nabc\n"})
    assert [one.secret for one in deployment(found).services["web"].files] == ["shop-tls.key"]
    assert found.needs.commands == ("zlayer secret set shop-tls.key --from-file /srv/shop/tls.key --grant shop",)
    assert "abc" not in found.text


def test_the_time_zone_of_the_machine_stays() -> None:
    text = "services: {web: {image: web, volumes: ['/etc/localtime:/etc/localtime:ro']}}"
    there = {"/srv/compose.yaml": text, "/etc/timezone": "Europe/Berlin\n"}
    disk = Disk(lambda path: there[path].encode() if path in there else None, lambda _: None)
    found = convert(("/srv/compose.yaml",), disk, {})
    assert (deployment(found).services["web"].env, found.remarks) == ({"TZ": "Europe/Berlin"}, ())


def test_devices_need_no_groups() -> None:
    keys = (
        "group_add: ['122'], devices: ['/dev/dri:/dev/dri'], volumes: ['/dev/snd:/dev/snd', '/dev/urandom:/dev/random']"
    )
    found = of_text(f"services: {{tv: {{image: tv, {keys}}}}}")
    assert [one.path for one in deployment(found).services["tv"].devices] == ["/dev/dri", "/dev/snd"]
    assert found.remarks == ()


def test_a_service_without_its_vpn_does_not_start() -> None:
    found = of_text("services: {torrent: {image: torrent, network_mode: 'container:vpn', ports: ['80:80']}}")
    assert deployment(found).services["torrent"].scale == FixedScale(replicas=0)
    assert "it used the network of vpn, which is not in this project, so it does not start" in str(found.remarks)


@pytest.mark.parametrize("damage", [None, [], "x y:", {"x": {"y": [1]}}], ids=repr)
def test_a_damaged_project_is_converted_or_rejected(damage: object) -> None:
    """Replace each value of a project in turn. The result is a file or a clear error."""
    count = 0
    for file in ("swarm/stack.yml", "search/compose.yaml"):
        whole = data_of((PROJECTS / file).read_text())
        for place in places(whole):
            with contextlib.suppress(SpecError):
                of_text(json.dumps(damaged(whole, place, damage)))
                count += 1
    assert count > 50


def test_a_value_that_looks_like_a_reference_stays_a_value() -> None:
    found = deployment(of_text("services: {web: {image: web, environment: {A: '$$E:HOME'}}}"))
    assert found.services["web"].env["A"] == "$$E:HOME"


@pytest.mark.parametrize(
    ("text", "told"),
    [
        ("services: {}", "no service"),
        ("", "no service"),
        ("[1]", "not a compose file"),
        ("services: {web: }", "compose.yaml:1"),
        ("web:\n  image: nginx\n", "write `services:` in the first line"),
        ("services: {web: {extends: {service: base}}}", "has no service base"),
        ("services: {a: {extends: b}, b: {extends: a}}", "extend each other"),
        ("include: [compose.yaml]\nservices: {a: {image: b}}", "too many included files"),
        ("include: [other.yaml]\nservices: {a: {image: b}}", "the file /srv/shop/other.yaml does not exist"),
        ("services:\n  web:\n    image:nginx\n    user: a\n", "after the colon of image"),
        ("services:\n  web:\n    image: 'a b'\n", "compose.yaml:3"),
    ],
)
def test_an_invalid_project_is_rejected_with_the_reason(text: str, told: str) -> None:
    with pytest.raises(SpecError) as caught:
        of_text(text)
    assert told in str(caught.value)


@pytest.mark.parametrize(
    ("command", "ports"),
    [
        ("sleep infinity", []),
        ("[tail, -f, /dev/null]", []),
        ("[/bin/sh, -c, 'echo ready && exec sleep 1d']", []),
        ("sh -c 'sleep infinity'", []),
        ("sh -c 'sleep 5; docker-entrypoint.sh postgres'", [5432]),
        ("postgres -c fsync=off", [5432]),
    ],
)
def test_a_servers_image_that_only_waits_has_no_port(command: str, ports: list[int]) -> None:
    found = of_text(f"services:\n  tools:\n    image: postgres:17\n    command: {command}")
    assert [one.port for one in deployment(found).services["tools"].endpoints] == ports


@pytest.mark.parametrize("file", [".env", "web.env"])
def test_a_value_in_an_env_file_that_loses_a_part_has_a_remark(file: str) -> None:
    found = of_text(f"services: {{web: {{image: web, env_file: [{file}]}}}}", **{file: "A=1\nB=dk3$hq9x!\n"})
    (remark,) = found.remarks
    assert (remark.source.endswith(file), remark.line, "single quotes" in remark.text) == (True, 2, True)
