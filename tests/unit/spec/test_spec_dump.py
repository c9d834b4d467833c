"""dump then parse is the identity for any deployment that the rules allow; parse gives mistakes, never exceptions."""

import json
import random
from pathlib import Path
from typing import Any

import msgspec
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from zlayer.config import SpecLimits
from zlayer.model import deployment as m
from zlayer.model.edge.cache import Cache, CachedPath
from zlayer.model.edge.http_rules import BasicAuth, Cors, ForwardAuth, OidcAuth, Redirect
from zlayer.spec import Parsed, check_served, dump, dump_editable, parse
from zlayer.spec.fields_service import DEPLOYMENT
from zlayer.spec.shapes import Choice, Flag, Integer, ListOf, MapOf, Shape
from zlayer.spec.short_form import dump_short
from zlayer.spec.tables import Table, Variant

pytestmark = pytest.mark.timeout(240)  # each test parses hundreds of files

LIMITS = SpecLimits()
FULL = (Path(__file__).parents[3] / "examples" / "full-service.yaml").read_text()

NAMES = ("web", "api", "db", "a-1")
label = st.from_regex(r"[a-z0-9]([a-z0-9-]{0,8}[a-z0-9])?", fullmatch=True)
text = st.text(st.characters(exclude_categories=["Cs"], exclude_characters="\0"), max_size=12)
source_text = text.map(lambda value: value.lstrip("$"))  # texts with $ may be invalid references
env_value = st.one_of(
    source_text, st.sampled_from(["$E:HOME", "$S:db/password", "$$E:", "1.10", "no", "017", "null", "~", "true", ""])
)
free_key = st.from_regex(r"[^\s=\x00-\x1f\x7f-\x9f\ud800-\udfff]{1,12}", fullmatch=True).filter(
    lambda key: "=" not in key and not any(char.isspace() for char in key)
)
seconds = st.one_of(st.integers(1, 10**9), st.integers(1, 10**16)).map(lambda ns: ns / 10**9)
seconds0 = st.one_of(st.just(0.0), seconds)
size = st.builds(
    lambda count, unit: count * unit,
    st.integers(1, 5000),
    st.sampled_from([1 << 10, 1 << 20, 1 << 30, 10**3, 10**6, 10**9]),
)
port = st.integers(1, 65535)
secret = st.from_regex(r"[A-Za-z][A-Za-z0-9_.-]{0,8}", fullmatch=True)
absolute = st.lists(st.from_regex(r"[A-Za-z0-9_][A-Za-z0-9_ .-]{0,6}", fullmatch=True), min_size=1, max_size=3).map(
    lambda parts: "/" + "/".join(parts)
)
host = st.lists(label, min_size=2, max_size=3).map(".".join)
REDIRECTS = {"/old/*": Redirect(to="https://a.test/*"), "/x/": Redirect(to="/y", status=302)}
AUTHS = (
    BasicAuth(secret="staging"),
    ForwardAuth(service="login.sso", path="/verify", open_paths=("/open/a", "/open/b")),
    OidcAuth(provider="google", users=("@example.com", "group:ops team"), open_paths=("/open/a",)),
)
CACHE = Cache(
    paths={
        "/a/*": CachedPath(lifetime_s=10.0),
        "/b": CachedPath(lifetime_s=86400.0, is_public=True),
        "/*": CachedPath(lifetime_s=0.0),
    },
    stale_s=0.0,
    ignore_query=("utm_*",),
)
CORS = Cors(origins=("https://a.test", "http://b.test:81"), methods=("GET",), headers=("X-A",), credentials=True)
strings = st.lists(text, max_size=3).map(tuple)
some_strings = st.lists(text, min_size=1, max_size=3).map(tuple)


def build(record: Any, **fields: Any) -> st.SearchStrategy[Any]:
    """Generate records. Each of the fields has its default half of the time."""
    return st.fixed_dictionaries({}, optional=fields).map(lambda drawn: record(**drawn))


def full(record: Any, **fields: Any) -> st.SearchStrategy[Any]:
    """Generate records with values for all of the fields."""
    return st.fixed_dictionaries(fields).map(lambda drawn: record(**drawn))


@st.composite
def endpoints(draw: st.DrawFn, rtype: str) -> tuple[m.Endpoint, ...]:
    """Generate endpoints with different names, ports and hosts, so that they do not conflict."""
    found: list[m.Endpoint] = []
    for place in range(draw(st.integers(0, 3)) if rtype == "service" else 0):
        protocol: Any = draw(st.sampled_from(["http", "https", "websocket", "tcp", "udp"]))
        is_http = protocol in m.HTTP_PROTOCOLS
        expose: Any = draw(st.sampled_from(["public", "internal"]))
        number = draw(st.integers(1, 20000)) * 3 + place
        tls: Any = draw(st.sampled_from(["auto", "manual", "passthrough"])) if protocol == "https" else None
        needs_host = tls == "auto" and expose == "public"
        hosts: tuple[str, ...] = ()
        if is_http:
            hosts = tuple(draw(st.lists(host, min_size=int(needs_host), max_size=2, unique=True)))
        balance: Any = draw(st.sampled_from(["round_robin", "least_conn", "p2c_ewma", "hash", "random"]))
        hash_kinds = [m.HashOn(kind="ip")] + [
            m.HashOn(kind="header", name="x-user"),
            m.HashOn(kind="cookie", name="Id"),
        ] * is_http
        listen = number if expose == "public" else None
        is_public_https = protocol == "https" and expose == "public"
        upstream: Any = draw(st.sampled_from(["h1", "h2c", "tls"])) if is_http and tls != "passthrough" else "h1"
        headers = ["none"] + ["out", "out_v1"] * (protocol != "udp" and upstream == "h1")
        if protocol != "udp" and expose == "public":
            headers += ["in", "both", "both_v1"] if upstream == "h1" else ["in"]
        has_requests = is_http and tls != "passthrough"
        path = draw(st.sampled_from(["/", "/api", "/a/b"])) if has_requests else "/"
        has_rules = has_requests and expose == "public" and draw(st.booleans())
        found.append(
            m.Endpoint(
                name=f"e{place}",
                protocol=protocol,
                port=number,
                path=path,
                hosts=hosts,
                strip_prefix=draw(st.booleans()) if is_http and tls != "passthrough" else False,
                hidden=draw(st.sampled_from([(), ("/internal",), ("/x/", "/y")])) if has_requests else (),
                canonical_host=next(iter(hosts), None) if has_rules else None,
                auth=draw(st.sampled_from(AUTHS)) if has_rules and protocol == "https" else None,
                allow=draw(st.sampled_from([(), ("10.0.0.0/8", "::1/128")])) if has_rules else (),
                cors=draw(st.sampled_from([None, Cors(origins=("*",)), CORS])) if has_rules else None,
                error_pages=draw(st.sampled_from([{}, {"404": "<h1>No</h1>\n", "5xx": "ä"}])) if has_rules else {},
                headers=draw(st.sampled_from([{}, {"X-A": "1", "Server": ""}])) if has_rules else {},
                robots=draw(st.sampled_from([(), ("noindex",)])) if has_rules else (),
                compress=has_rules and draw(st.booleans()),
                cache=draw(st.sampled_from([None, Cache(), CACHE])) if has_rules else None,
                add_prefix=draw(st.sampled_from([None, "/app"])) if has_rules else None,
                redirects={f"{path.rstrip('/')}{source}": to for source, to in REDIRECTS.items()} if has_rules else {},
                expose=expose,
                dns="auto" if hosts and expose == "public" and draw(st.booleans()) else None,
                for_cluster=expose == "internal" and draw(st.booleans()),
                listen=listen,
                tls=tls,
                tls_secret=draw(secret) if tls == "manual" else None,
                lb=balance,
                hash_on=draw(st.sampled_from(hash_kinds)) if balance == "hash" else None,
                upstream=upstream,
                timeouts=draw(build(m.Timeouts, connect_s=seconds, request_s=seconds, idle_s=seconds)),
                limits=draw(
                    build(
                        m.EndpointLimits,
                        **({"max_body_bytes": size, "max_head_bytes": size} if has_requests else {}),
                        max_connections=st.integers(1, 1000),
                        rate=full(m.Rate, requests=st.integers(1, 999), per_s=st.sampled_from([1.0, 60.0, 3600.0])),
                    )
                ),
                retries=draw(st.integers(0, 3)),
                redirect_https=draw(st.booleans()) if is_public_https else False,
                proxy_protocol=draw(st.sampled_from(headers)),
            )
        )
    return tuple(found)


volume_kinds: st.SearchStrategy[dict[str, Any]] = st.sampled_from(
    [{"name": "data"}, {"host": "/srv"}, {"tmpfs": True}, {"name": "d", "size_bytes": 1 << 30}]
)
checks = st.one_of(
    full(m.TcpCheck, port=port),
    full(
        m.HttpCheck,
        url=st.sampled_from(["http://localhost/", "https://a.b:8443/x?y=z"]),
        expect_status=st.integers(100, 599),
    ),
    full(m.CommandCheck, argv=some_strings),
)
actions = st.one_of(
    full(m.WaitTcp, host=host, port=port),
    full(m.WaitHttp, url=st.just("http://db.service:80/"), expect_status=st.none() | st.integers(100, 599)),
    full(m.RunCommand, argv=some_strings),
)
canary = build(
    m.Canary,
    weight_percent=st.integers(1, 99),
    hold_s=seconds,
    max_error_ratio=st.floats(0, 1),
    max_p99_ratio=st.floats(1.01, 100),
    min_requests=st.integers(1, 999),
)


def _wakes(ends: tuple[m.Endpoint, ...]) -> bool:
    return bool(ends) and all(one.protocol != "udp" for one in ends)


@st.composite
def services(draw: st.DrawFn, name: str) -> m.Service:
    """Generate a valid service."""
    rtype: Any = draw(st.sampled_from(["service", "service", "job", "cron"]))
    ends = draw(endpoints(rtype))
    targets = draw(st.lists(absolute, max_size=4, unique=True))
    files = tuple(
        m.FileSpec(
            target=target,
            mode=draw(st.integers(0o100, 0o7777)),
            **draw(st.sampled_from([{"secret": "s"}, {"content": "a\n\tb"}])),
        )
        for target in targets[:2]
    )
    volumes = tuple(
        m.Volume(
            target=target,
            read_only=draw(st.booleans()),
            per_replica=draw(st.booleans()),
            **draw(volume_kinds),
        )
        for target in targets[2:]
    )
    placement = draw(
        build(
            m.Placement,
            mode=st.sampled_from(["shared", "dedicated", "exclusive"]),
            strategy=st.sampled_from(["spread", "pack"]),
            node_selector=st.dictionaries(free_key, source_text, max_size=2),
            singleton=st.booleans(),
        )
    )
    least_ns = draw(st.integers(0, 10**12))
    update = m.Update(
        max_parallel=draw(st.integers(1, 9)),
        min_healthy_time_s=least_ns / 10**9,
        healthy_deadline_s=(least_ns + 300 * 10**9) / 10**9,
        auto_rollback=draw(st.booleans()),
        canary=draw(st.none() | canary),
    )
    scale: m.Scale = draw(
        st.one_of(
            full(m.FixedScale, replicas=st.integers(0, 99)),
            st.just(m.ManualScale()),
            full(
                m.AdaptiveScale,
                min=st.integers(1, 5),
                max=st.integers(5, 10),
                cooldown_s=seconds0,
                targets=build(
                    m.Targets,
                    cpu_percent=st.integers(1, 100),
                    memory_percent=st.integers(1, 100),
                    rps=st.integers(1, 999),
                    concurrency=st.integers(1, 999),
                ),
            ),
            full(m.AdaptiveScale, min=st.just(0), idle_s=seconds, stop_after_s=seconds),
        )
    )
    if isinstance(scale, m.AdaptiveScale) and scale.min == 0 and not _wakes(ends):
        scale = m.ManualScale()
    if rtype == "service" and (placement.singleton or any(volume.is_shared_writable for volume in volumes)):
        update = msgspec.structs.replace(update, strategy="recreate", canary=None)
        scale = m.FixedScale(replicas=1)
    health = draw(
        full(
            m.Health,
            start_grace_s=seconds0,
            interval_s=seconds,
            timeout_s=seconds,
            retries=st.integers(1, 9),
            check=checks,
            first_request=st.booleans(),
            on_unhealthy=st.sampled_from(["eject", "restart"]),
        )
    )
    health = msgspec.structs.replace(health, restarts_late=health.on_unhealthy == "eject" and draw(st.booleans()))
    fields: dict[str, Any] = {}
    if rtype == "service":
        fields = {"scale": scale, "update": update, "health": health}
    else:
        job = build(
            m.Job,
            retries=st.integers(0, 9),
            timeout_s=seconds,
            parallelism=st.just(1) if placement.singleton else st.integers(1, 9),
            keep=st.integers(0, 9),
            on_deploy=st.sampled_from(["run", "register"]),
        )
        fields = {"job": draw(job)}
    if rtype == "cron":
        fields |= {
            "schedule": draw(st.sampled_from(["0 0 * * *", "*/15 * * * * *", "0 2 L * 5L"])),
            "timezone": "UTC",
            "concurrency": draw(st.sampled_from(["forbid", "allow", "replace"])),
            "catch_up": draw(st.sampled_from(["none", "once"])),
        }
    optional = build(
        dict,
        command=build(m.Command, entrypoint=some_strings, args=strings, workdir=absolute),
        user=st.sampled_from(["0", "1000:1000", "www-data", "a:b"]),
        resources=build(
            m.Resources,
            cpu_millicores=st.integers(1, 64_000),
            memory_bytes=size,
            pids=st.integers(1, 9999),
            cpu_weight=st.integers(1, 10_000),
        ),
        env=st.dictionaries(free_key, env_value, max_size=4),
        network=build(
            m.Network,
            overlays=build(
                m.Overlays,
                service=build(m.Overlay, enabled=st.booleans()),
                global_=build(m.Overlay, isolated=st.booleans()),
            ),
            join=build(
                m.Join, mode=st.sampled_from(["open", "token", "closed"]), scope=st.sampled_from(["service", "global"])
            ),
        ),
        init=st.lists(actions, max_size=2).map(
            lambda found: m.Init(
                steps=tuple(m.InitStep(id=f"s{i}", action=one, timeout_s=1.5) for i, one in enumerate(found))
            )
        ),
        errors=build(
            m.ErrorPolicy,
            on_init_failure=build(m.OnInitFailure, action=st.sampled_from(["fail", "restart", "backoff"])),
            on_panic=build(m.OnPanic, action=st.sampled_from(["restart", "shutdown", "isolate"])),
        ),
        stop=build(m.Stop, signal=st.sampled_from(["SIGTERM", "SIGRTMIN+3"]), grace_s=seconds0, drain_s=seconds0),
        labels=st.dictionaries(free_key, source_text, max_size=3),
        logs=build(m.LogLimits, max_size_bytes=size, max_files=st.integers(1, 9)),
        hostname=label,
        extra_hosts=st.lists(full(m.ExtraHost, name=host, ip=st.sampled_from(["10.0.0.1", "fe80::1"])), max_size=2).map(
            tuple
        ),
        ulimits=st.dictionaries(
            st.sampled_from(["nofile", "core"]),
            full(m.Ulimit, soft=st.integers(0, 9), hard=st.sampled_from([-1, 9, 99])),
        ),
        shm_size_bytes=size,
        sysctls=st.dictionaries(st.sampled_from(["net.core.somaxconn", "kernel.shmmax"]), source_text),
        read_only=st.booleans(),
        capabilities=build(m.Capabilities, add=st.just(("CAP_NET_ADMIN",)), drop=st.just(("ALL", "CAP_CHOWN"))),
        devices=st.lists(
            full(m.Device, path=st.just("/dev/fuse"), read=st.booleans(), mknod=st.booleans()), max_size=2
        ).map(tuple),
        privileged=st.booleans(),
    )
    made = m.Service(
        name=name,
        rtype=rtype,
        image=draw(
            full(
                m.ImageSpec,
                name=st.sampled_from(["nginx", "127.0.0.1:3675/zlayer/web:v1", "oci:/srv/a:b"]),
                pull_policy=st.sampled_from(["always", "if_not_present", "never"]),
                pull_secret=st.none() | secret,
            )
        ),
        endpoints=ends,
        files=files,
        volumes=volumes,
        placement=placement,
        **fields,
        **draw(optional),
    )
    return _measurable(made)


def _measurable(service: m.Service) -> m.Service:
    """Return the service without scale targets that cannot be measured, which are invalid."""
    if not isinstance(service.scale, m.AdaptiveScale):
        return service
    targets = service.scale.targets
    if service.resources.cpu_millicores is None:
        targets = msgspec.structs.replace(targets, cpu_percent=None)
    if not service.endpoints:
        targets = msgspec.structs.replace(targets, rps=None, concurrency=None)
    return msgspec.structs.replace(service, scale=msgspec.structs.replace(service.scale, targets=targets))


@st.composite
def deployments(draw: st.DrawFn) -> m.Deployment:
    """Generate a deployment whose public endpoints do not conflict."""
    names = draw(st.lists(st.sampled_from(NAMES), max_size=2, unique=True))
    found: dict[str, m.Service] = {}
    for name in names:
        one = draw(services(name))
        if found and any(end.is_public for end in one.endpoints):
            is_sleeper = isinstance(one.scale, m.AdaptiveScale) and one.scale.min == 0
            one = msgspec.structs.replace(one, endpoints=(), scale=m.ManualScale() if is_sleeper else one.scale)
            one = _measurable(one)
            if one.rtype == "service" and isinstance(one.health.check, m.TcpCheck):
                one = msgspec.structs.replace(one, health=msgspec.structs.replace(one.health, check=m.TcpCheck(port=1)))
        others = [other for other in found if found[other].rtype == "service"]
        waits: bool = draw(st.booleans())
        if others and waits:
            depends = full(
                m.Dependency,
                service=st.sampled_from(others),
                condition=st.sampled_from(["started", "healthy"]),
                timeout_s=seconds,
                on_timeout=st.sampled_from(["fail", "warn", "continue"]),
            )
            one = msgspec.structs.replace(one, depends=(draw(depends),))
        found[name] = one
    return m.Deployment(
        name=draw(st.from_regex(r"[A-Za-z0-9][A-Za-z0-9-]{1,9}[A-Za-z0-9]", fullmatch=True)), services=found
    )


def read(text: str | bytes) -> Parsed:
    return parse(text, source="f.yaml", limits=LIMITS)


# No deadline: the first example compiles and imports. No shrinking: with records of this size it takes minutes.
@pytest.mark.parametrize("part", range(3))  # so that test processes can share the examples
@settings(deadline=None, max_examples=17, phases=[Phase.explicit, Phase.reuse, Phase.generate])
@given(deployment=deployments())
def test_dump_then_parse_is_the_identity(deployment: m.Deployment, part: int) -> None:
    del part
    for text in (dump(deployment), dump(deployment, "json")):
        parsed = read(text)
        assert parsed.deployment == deployment, "\n".join(map(str, parsed.errors)) + text
        assert parsed.warnings == ()
    assert msgspec.json.decode(msgspec.json.encode(deployment), type=m.Deployment) == deployment


@settings(deadline=None)
@given(st.one_of(st.text(), st.binary()))
def test_any_text_gives_a_deployment_or_mistakes(text: str | bytes) -> None:
    check_outcome(read(text))


@pytest.mark.parametrize("seed", range(0, 400, 40))
def test_a_damaged_file_gives_a_deployment_or_mistakes(seed: int) -> None:
    for number in range(seed, seed + 40):
        rng = random.Random(number)
        text = FULL
        for _ in range(rng.randint(1, 4)):
            place = rng.randrange(len(text))
            cut = place + rng.choice([0, 1, 1, rng.randint(2, 30)])
            text = text[:place] + rng.choice(" \n:-[]{}#&*!|>'\"%@`\t,?~0a\x00é😀") + text[cut:]
        check_outcome(read(text))


JUNK = [
    None,
    "",
    0,
    1,
    -1,
    3.5,
    True,
    "yes",
    "017",
    "5s",
    "0s",
    "10%",
    "512Mi",
    "/x",
    "/",
    "web",
    "api",
    "http",
    "tcp",
    "https",
    "nginx",
    "@daily",
    "$E:",
    "$S:x",
    "TERM",
    [],
    {},
    ["a"],
    {"a": 1},
    "x" * 300,
    "\u2028",
    "*.a.b",
    1e308,
    10**30,
    "fixed",
    "adaptive",
    "recreate",
    "job",
    "cron",
    "ip",
    "UTC",
    "a:1.2.3.4",
    "http://localhost/",
    {"secret": "x"},
]


def junk(shape: Shape, rng: random.Random) -> object:
    """Return plain data that resembles `shape`, with random mistakes."""
    if rng.random() < 0.12:
        return rng.choice(JUNK)
    match shape:
        case Variant():
            word = rng.choice(list(shape.tables))
            return {**junk_table(shape.tables[word], rng), **({shape.tag: word} if rng.random() < 0.8 else {})}
        case Table():
            return junk_table(shape, rng)
        case ListOf():
            return [junk(shape.item, rng) for _ in range(rng.randrange(3))]
        case MapOf():
            return {
                rng.choice(["web", "api", "A", "nofile", "x y", ""]): junk(shape.value, rng)
                for _ in range(rng.randrange(3))
            }
        case Choice():
            return rng.choice(shape.words)
        case Integer():
            return rng.choice([shape.low, shape.high, 1, 80])
        case Flag():
            return rng.random() < 0.5
        case _:
            return rng.choice(JUNK)


def junk_table(table: Table, rng: random.Random) -> dict[str, object]:
    chance = {True: 0.95, False: 0.25}
    return {field.name: junk(field.shape, rng) for field in table.fields if rng.random() < chance[field.required]}


@pytest.mark.parametrize("seed", range(0, 600, 60))
def test_junk_in_the_right_places_gives_a_deployment_or_mistakes(seed: int) -> None:
    for number in range(seed, seed + 60):
        plain = {**junk_table(DEPLOYMENT, random.Random(number)), "version": "v1", "deployment": "shop"}
        check_outcome(read(json.dumps(plain)))


def check_outcome(parsed: Parsed) -> None:
    """Check that parsing returns either errors or a deployment, and that the deployment survives a dump."""
    assert (parsed.deployment is None) == bool(parsed.errors)
    assert all("\n" not in str(mistake) for mistake in (*parsed.errors, *parsed.warnings))
    assert parsed.written is not None
    check_served(parsed)
    if parsed.deployment is not None:
        assert read(dump(parsed.deployment)).deployment == parsed.deployment


@pytest.mark.parametrize(
    ("timeouts", "has_limit"), [("{}", False), ("{connect: 1s}", False), ("{idle: null}", False), ("{idle: 75s}", True)]
)
def test_a_written_idle_limit_differs_from_the_default_also_after_a_dump(timeouts: str, has_limit: bool) -> None:
    db = f"{{image: {{name: db}}, endpoints: [{{name: sql, protocol: tcp, port: 5432, timeouts: {timeouts}}}]}}"
    text = f"{{version: v1, deployment: shop, services: {{db: {db}}}}}"
    for _ in range(2):
        spec = parse(text, source="file", limits=SpecLimits()).require()
        assert spec.services["db"].endpoints[0].timeouts.has_idle_limit == has_limit
        text = dump(spec)


def test_json_has_null_for_an_idle_limit_that_was_not_written() -> None:
    spec = parse(FULL, source="file", limits=LIMITS).require()
    text = dump(spec, "json")
    assert json.loads(text)["services"]["database"]["endpoints"][0]["timeouts"]["idle"] is None
    assert parse(text, source="file", limits=LIMITS).require() == spec
    assert "idle: null" not in dump(spec)  # the command lines of earlier releases parse this form


@pytest.mark.parametrize("write", [dump, dump_short, dump_editable])
@pytest.mark.parametrize(("stored", "printed"), [(b"{}", "false"), (b'{"synchronous": true}', "true")])
def test_each_printed_file_has_the_mode_of_a_stored_standby(write: Any, stored: bytes, printed: str) -> None:
    """Releases differ in what a file without the field means."""
    file = "version: v1\ndeployment: shop\nservices: {db: {postgres: 17, standby: {}}}"
    shop = parse(file, source="", limits=LIMITS).require()
    db = msgspec.structs.replace(shop.services["db"], standby=msgspec.json.decode(stored, type=m.StandbyPolicy))
    text = write(msgspec.structs.replace(shop, services={"db": db}))
    assert f"synchronous: {printed}" in text
    assert parse(text, source="", limits=LIMITS).require().services["db"].standby == db.standby
