"""Fixes in messages are correct: pasted into the file, they make it valid."""

import json
import re
from pathlib import Path

import pytest
from rig.cli.pasting import damaged, data_of, mistakes_of, places, results
from rig.specs import files_with_a_mistake

from zlayer.cli.main import COMMANDS
from zlayer.spec import parse

FILES = files_with_a_mistake()
EXAMPLES = Path(__file__).parents[3] / "examples"
HEAD = "version: v1\ndeployment: shop\nservices:\n  web:\n"
IMAGE = "    image: {name: nginx}\n"
PORT = "    endpoints: [{name: http, protocol: http, port: 8080}]\n"

# lines of other formats in a service → a part of the fix
ADVICE = {
    "command: \"sh -c 'sleep 5'\"": '`command: {args: [sh, "-c", "sleep 5"]}`',
    "command: --default-authentication-plugin=caching_sha2_password": (
        '`command: {args: ["--default-authentication-plugin=caching_sha2_password"]}`'
    ),
    "command: npm install && npm start": '`command: {args: [sh, "-c", "npm install && npm start"]}`',
    "command: [sleep, 1.10]": '`command: {args: [sleep, "1.10"]}`',
    "command: {args: redis-server --save 60 1}": '`args: [redis-server, "--save", "60", "1"]`',
    "command: {entrypoint: /docker-entrypoint.sh}": "`entrypoint: [/docker-entrypoint.sh]`",
    "entrypoint: [tini, --]": '`command: {entrypoint: [tini, "--"]}`',
    "working_dir: /srv": "`command: {workdir: /srv}`",
    "scale: 3": "`scale: {mode: fixed, replicas: 3}`",
    "scale: {replicas: 3}": "add `mode: fixed`",
    "count: 3": "`scale: {mode: fixed, replicas: 3}`",
    "health: {test: [CMD, curl, -f, 'http://localhost/health']}": (
        '`check: {type: command, command: [curl, "-f", http://localhost/health]}`'
    ),
    "health: {check: {type: http, url: /up}}": "`url: http://localhost:8080/up`",
    "scale: {mode: fixed, min: 2, max: 4}": "write `adaptive`",
    "depends: {service: db}": "`depends: [{service: db}]`",
    "health: {path: /up}": "`check: {type: http, url: http://localhost:8080/up}`",
    "healthcheck: {test: pg_isready -U app, interval: 1.5s, retries: 5}": (
        '`health: {interval: 1s500ms, retries: 5, check: {type: command, command: "pg_isready -U app"}}`'
    ),
    "livenessProbe: {httpGet: {path: /live, port: 8080}, periodSeconds: 5}": (
        "`health: {interval: 5s, check: {type: http, url: http://localhost:8080/live}}`"
    ),
    "health: {interval: 5s, expect_status: 204}": "it belongs to check",
    "interval: 5s": "`health: {interval: 5s}`",
    "cap_add: [NET_ADMIN]": "`capabilities: {add: [NET_ADMIN]}`",
    "capabilities: [NET_ADMIN]": "`capabilities: {add: [NET_ADMIN]}`",
    "cpus: '0.50'": "`resources: {cpu: 0.5}`",
    "mem_limit: 512m": "`resources: {memory: 512Mi}`",
    "resources: {cpus: 2}": "`cpu: 2`",
    "stop_grace_period: 1m30s": "`stop: {grace: 1m30s}`",
    "terminationGracePeriodSeconds: 60": "`stop: {grace: 1m}`",
    "stop_signal: SIGINT": "`stop: {signal: SIGINT}`",
    "expose: [9001]": "add `{name: tcp-9001, protocol: tcp, port: 9001}` to endpoints",
    "volumes: ['data:/srv/data:ro']": "`{name: data, target: /srv/data, read_only: true}`",
    "volumes: [{name: data, mountPath: /srv/data}]": "`target: /srv/data`",
    "tmpfs: /run": "`volumes: [{tmpfs: true, target: /run}]`",
    "depends_on: [db]": "`depends: [{service: db, condition: started}]`",
    "depends: [db]": "`{service: db}`",
    "depends: {db: {condition: service_healthy}}": "`depends: [{service: db, condition: healthy}]`",
    "imagePullPolicy: Always": "`pull_policy: always` below image",
    "labels: [team=shop]": "`labels: {team: shop}`",
    "nodeSelector: {disk: ssd}": "`placement: {node_selector: {disk: ssd}}`",
    "privileged: yes": "`true`",
    "hostname: 7": '`"7"`',
}


@pytest.mark.parametrize("name", FILES)
def test_every_fix_of_a_mistake_gives_a_valid_file(name: str) -> None:
    text = FILES[name]
    for mistake in mistakes_of(text):
        for done, result in results(text, mistake):
            assert mistakes_of(result) == (), f"{mistake}\n{done}"


@pytest.mark.parametrize(("written", "told"), ADVICE.items())
def test_a_key_of_another_format_has_a_fix_with_its_field_and_value(written: str, told: str) -> None:
    text = f"{HEAD}{IMAGE}{PORT}    {written}\n  db:\n{IMAGE}"
    (mistake,) = mistakes_of(text)
    assert told in str(mistake)
    for done, result in results(text, mistake):
        assert mistakes_of(result) == (), f"{mistake}\n{done}"


@pytest.mark.parametrize(
    "written",
    [
        "volumes: ['./data:/srv/data']",  # a relative path, whose folder the node does not know
        "ports: ['127.0.0.1:8080:80']",  # published on localhost only
        "ports: [80]",  # a random port of the machine
        "command: 'echo \"open'",
        "command: app --password s3cret",
        "command: " + "x" * 600,
    ],
)
def test_values_without_an_equivalent_have_no_example(written: str) -> None:
    (mistake,) = mistakes_of(f"{HEAD}{IMAGE}    {written}\n")
    assert "`" not in mistake.fix
    assert "s3cret" not in str(mistake)


def test_a_long_name_is_shown_in_full() -> None:
    name = "registry.example.com/" + "team/" * 20 + "app:2024-11-03"
    (mistake,) = mistakes_of(f"{HEAD}    image: {name}\n")
    assert f"`image: {{name: {name}}}`" in mistake.fix


def test_two_keys_for_the_same_map_are_written_in_one_map() -> None:
    first, second = mistakes_of(f"{HEAD}{IMAGE}    cpus: 1\n    mem_limit: 1g\n")
    assert "write `resources: {cpu: 1}`" in first.fix
    assert "write `memory: 1Gi` below resources" in second.fix


def test_a_path_and_a_port_become_one_url() -> None:
    path, port = mistakes_of(f"{HEAD}{IMAGE}    health: {{check: {{type: http, path: /up, port: 81}}}}\n")
    assert "write `url: http://localhost:81/up`" in path.fix
    assert "remove it" in port.fix


def test_commands_in_messages_exist() -> None:
    source = Path(parse.__code__.co_filename).parent
    named = {word for file in source.glob("*.py") for word in re.findall(r"`zlayer ([a-z][a-z-]*)", file.read_text())}
    assert len(named) > 5
    assert named <= COMMANDS.keys()


@pytest.mark.parametrize("damage", [None, "x y", {"x": 1}], ids=repr)
def test_damaged_values_give_few_messages_without_internal_names(damage: object) -> None:
    """Replace each value of a large file in turn."""
    whole = data_of((EXAMPLES / "full-service.yaml").read_text())
    api = [place for place in places(whole) if place[:2] == ("services", "api")]
    assert len(api) > 60
    for place in api:
        shown = [str(one) for one in mistakes_of(json.dumps(damaged(whole, place, damage)))]
        assert len(shown) <= 2, shown
        assert not re.search(r"INVALID|\bNone\b|Draft|object at|<class", "".join(shown)), shown


@pytest.mark.parametrize(
    ("written", "fix"),
    [
        ("enviroment: {A: b}", "write env instead"),
        ("http_service: {internal_port: 8080}", "write endpoints instead"),
        ("helthcheck: {test: pg_isready}", "health"),
        ("mem_limt: 1g", "`resources: {memory: 1Gi}`"),
    ],
)
def test_a_misspelt_or_foreign_key_leads_to_its_field(written: str, fix: str) -> None:
    (mistake,) = mistakes_of(f"{HEAD}{IMAGE}    {written}\n")
    assert fix in mistake.fix


@pytest.mark.parametrize(
    ("written", "names"),
    [
        ("endpoints:\n      - name: web\n    protocol: http\n    port: 80\n    expose: public", "protocol port expose"),
        ("endpoints:\n    - name: web\n      protocol: http\n    port: 80", "port"),
        (
            "endpoints:\n    - name: a\n      protocol: http\n      port: 80\n    expose: public\n    host: a.example",
            "expose host",
        ),
        ("volumes:\n      - name: data\n    target: /data", "target"),
    ],
)
def test_keys_of_an_item_that_are_indented_too_little_are_one_mistake(written: str, names: str) -> None:
    (mistake,) = mistakes_of(f"{HEAD}{IMAGE}    {written}\n")
    assert mistake.text.startswith(names)
    assert mistake.fix.startswith("indent")


def test_no_rule_runs_on_a_refused_value() -> None:
    """Refuse each value in turn, beside keys whose rules read that value."""
    secure = {"name": "web", "protocol": "https", "port": 80, "expose": "public", "host": "a.example", "listen": 443}
    secure |= {
        "redirect_https": True,
        "dns": "auto",
        "tls": "manual",
        "tls_secret": "a",
        "compress": True,
        "path": "/a",
    }
    secure |= {"lb": "hash", "hash_on": "cookie:a", "strip_prefix": True, "canonical_host": "a.example"}
    stream = {"name": "db", "protocol": "tcp", "port": 5432, "expose": "public", "listen": 5432, "proxy_protocol": "in"}
    web = {"image": {"name": "web"}, "endpoints": [secure, stream], "scale": {"mode": "adaptive", "min": 0, "max": 1}}
    web |= {"volumes": [{"name": "data", "target": "/data", "size": "1Gi"}], "update": {"strategy": "recreate"}}
    cron = {"rtype": "cron", "image": {"name": "web"}, "schedule": "@daily", "timezone": "UTC", "job": {"retries": 1}}
    cron |= {"depends": [{"service": "web", "condition": "ready"}]}
    whole = {"version": "v1", "deployment": "shop", "services": {"web": web, "cron": cron}}
    assert mistakes_of(json.dumps(whole)) == ()
    shown = [
        [str(one) for one in mistakes_of(json.dumps(damaged(whole, place, [[]])))]
        for place in places(whole)
        if len(place) > 2
    ]
    assert [texts for texts in shown if len(texts) != 1] == []
