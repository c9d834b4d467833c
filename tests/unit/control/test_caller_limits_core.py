"""What a caller who is limited to `shop` may deploy beside the deployment `bank`."""

import typing
from collections.abc import Iterator

import msgspec
import pytest

from zlayer.config import Config
from zlayer.control.admission.caller_limits_core import (
    UNLIMITED,
    CallerLimits,
    check_caller_limits,
    own_port_warnings,
    shared_host_warnings,
)
from zlayer.control.admission.deleted_core import find_kept_spec, record_deletion
from zlayer.control.admission.outside_names_core import INSIDE, OUTSIDE, find_outside_names
from zlayer.errors import ForbiddenError
from zlayer.model.deployment import Deployment
from zlayer.spec import parse

CONFIG = Config()
SHOP = CallerLimits(("shop",))


def file(name: str, fields: str = "") -> Deployment:
    image = "" if fields.startswith("image:") else "image: {name: web}, "
    text = f"version: v1\ndeployment: {name}\nservices:\n  web: {{{image}{fields}}}\n"
    return parse(text, source="file", limits=CONFIG.spec).require()


def public(*endpoints: str) -> str:
    """Return public endpoints; each is https unless it names a protocol."""
    full = (text if "protocol" in text else f"protocol: https, {text}" for text in endpoints)
    return (
        f"endpoints: [{', '.join(f'{{name: e{n}, port: 80, expose: public, {text}}}' for n, text in enumerate(full))}]"
    )


def refusal(asked: str, *, shop: str | None = None, bank: str = "", limits: CallerLimits = SHOP) -> str:
    deployed = [file("bank", bank), *([] if shop is None else [file("shop", shop)])]
    try:
        check_caller_limits(file("shop", asked), deployed, limits, CONFIG, ("zl.ops.test",))
    except ForbiddenError as exc:
        return exc.why
    return ""


def fields_below(kind: object, outer: tuple[object, ...] = ()) -> Iterator[str]:
    """Yield RECORD.FIELD for all fields at any depth; a field that is declared as outside stands for its parts."""
    if kind in outer:  # a record that contains itself
        return
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        for field in msgspec.structs.fields(kind):
            yield (name := f"{kind.__name__}.{field.name}")
            if name not in OUTSIDE:
                yield from fields_below(field.type, (*outer, kind))
    for part in typing.get_args(kind):
        yield from fields_below(part, outer)


def test_every_field_of_the_spec_declares_whether_it_leads_outside_its_deployment() -> None:
    inside = {f"{record}.{name}" for record, names in INSIDE.items() for name in names.split()}
    fields = set(fields_below(Deployment))
    assert fields - inside - OUTSIDE.keys() == set(), "add these to OUTSIDE or INSIDE in outside_names_core.py"
    assert (inside | OUTSIDE.keys()) - fields == set()
    assert inside.isdisjoint(OUTSIDE)


BANK = public("host: bank.example")
FOLDER = "volumes: [{host: /srv/shop, target: /data, read_only: true}]"
SHARED = "host: bank.example, path: /shop"
BEHIND_BALANCER = "host: shop.example, protocol: http, proxy_protocol: in"
FORWARD = "host: shop.example, auth: {forward: web.bank, path: /check}"
# For each field that leads outside: what shop asks for, what it has, what bank has, and a part of the refusal
REFUSED = {
    "ImageSpec.name": ("image: {name: 'registry.test/bank/app:1'}", "", "", "401"),
    "ImageSpec.pull_secret": ("image: {name: web, pull_secret: bank}", "", "", "pull secret bank"),
    "Service.env": ("env: {A: $E:PIN}", "", "env: {B: 'x${E:PIN}'}", "variable PIN"),
    "FileSpec.content": ("files: [{target: /a, content: 'x${E:PIN}'}]", "", "env: {B: $E:PIN}", "variable PIN"),
    "Endpoint.hosts": (public("host: bank.example, path: /login"), "", BANK, "serves bank.example"),
    "Endpoint.path": (public("host: bank.example, path: /login"), public(SHARED), BANK, "serves bank.example"),
    "Endpoint.protocol": (public(f"{SHARED}, protocol: http"), public(SHARED), BANK, "must stay"),
    "Endpoint.expose": (public(SHARED), public(SHARED).replace("public", "internal"), BANK, "serves bank.example"),
    "Endpoint.listen": (public(f"{SHARED}, listen: 8443"), public(SHARED), BANK, "serves bank.example"),
    "Endpoint.port": (public("protocol: udp"), "", "", "port 80/udp is new"),
    "Endpoint.listen_address": (public(f"{SHARED}, listen: '127.0.0.1:443'"), public(SHARED), BANK, "must stay"),
    "Endpoint.tls": (public(f"{SHARED}, tls: on_demand"), public(SHARED), BANK, "must stay"),
    "Endpoint.tls_options": (public(SHARED + ", tls_options: {min_version: '1.3'}"), public(SHARED), BANK, "must stay"),
    "Endpoint.redirect_https": (public(f"{SHARED}, redirect_https: false"), public(SHARED), BANK, "must stay"),
    "Endpoint.proxy_protocol": (public(BEHIND_BALANCER), "", BANK, "port 80 does not expect a PROXY header"),
    "Endpoint.tls_secret": (public("host: a.example, tls: manual, tls_secret: bank"), "", "", "certificate bank"),
    "Endpoint.dns": (public("host: www.example, dns: auto"), public("host: www.example"), "", "DNS records of www"),
    "Endpoint.http3": (public("host: a.example, http3: true"), public("host: a.example"), "", "`http3` is new"),
    "OidcAuth.provider": (public("host: a.example, auth: {oidc: staff, users: ['@a.example']}"), "", "", "staff"),
    "ForwardAuth.service": (public(FORWARD), "", BANK, "web.bank is not open"),
    "ForwardAuth.path": (public(FORWARD.replace("check", "delete")), public(FORWARD), BANK, "not open"),
    "ForwardAuth.copied": (public(FORWARD.replace("}", ", copy: [X-Name]}")), public(FORWARD), BANK, "not open"),
    "Placement.mode": ("placement: {mode: exclusive}", "", "", "mode: exclusive"),
    "Placement.nodes": (
        f"{FOLDER}, placement: {{nodes: [b]}}",
        f"{FOLDER}, placement: {{nodes: [a]}}",
        "",
        "/srv/shop",
    ),
    "Placement.node_selector": (FOLDER, f"{FOLDER}, placement: {{node_selector: {{a: b}}}}", "", "/srv/shop"),
    "Service.privileged": ("privileged: true", "", "", "all privileges"),
    "Service.devices": ("devices: [/dev/sda]", "devices: [/dev/fuse]", "", "/dev/sda"),
    "Capabilities.add": ("capabilities: {add: [SYS_ADMIN]}", "", "", "CAP_SYS_ADMIN"),
    "Network.host": ("network: {host: true}", "", "", "the network"),
    "Network.host_ports": ("network: {host_ports: [25, 5432]}", "network: {host_ports: [25]}", "", "port 5432"),
    "Resources.gpus": ("resources: {gpus: 1}", "", "", "graphics cards"),
    "Volume.host": (FOLDER.replace("shop", "shop/link"), FOLDER, "", "/srv/shop/link"),
    "Volume.read_only": (FOLDER.replace("true", "false"), FOLDER, "", "write access to the folder /srv/shop"),
    "Volume.per_replica": (FOLDER.replace("}", ", per_replica: true}"), FOLDER, "", "subfolders of /srv/shop"),
}


@pytest.mark.parametrize(
    "limits", [CallerLimits(("shop-test",)), CallerLimits(("shop", "shop-test"), inherited=("shop-test",))]
)
def test_a_new_environment_needs_the_rights_for_both_names(limits: CallerLimits) -> None:
    test = Deployment(name="shop-test", base="shop", environment="test")
    with pytest.raises(ForbiddenError, match="shop-test is new"):
        check_caller_limits(test, [], limits, CONFIG)
    check_caller_limits(test, [test], limits, CONFIG)
    check_caller_limits(test, [], CallerLimits(("shop", "shop-test")), CONFIG)


@pytest.mark.parametrize("field", [field for field, kind in OUTSIDE.items() if kind not in ("app", "secret")])
def test_a_limited_caller_keeps_an_outside_name_but_cannot_add_it(field: str) -> None:
    asked, shop, bank, expected = REFUSED[field]
    limits = CallerLimits(("shop",), {"registry.test/bank/app": "401"})
    assert expected in refusal(asked, shop=shop, bank=bank, limits=limits)
    assert refusal(asked, shop=asked, bank=bank, limits=limits) == ""
    assert refusal(asked, shop=shop, bank=bank, limits=UNLIMITED) == ""


def test_a_limited_caller_asks_for_a_proxy_header_only_where_the_port_expects_one() -> None:
    asked, bank = public(BEHIND_BALANCER), "host: bank.example, proxy_protocol: in"
    assert "port 80 does not expect" in refusal(asked, bank=public(f"{bank}, protocol: https"))  # it only redirects
    assert refusal(asked, bank=public(f"{bank}, protocol: http")) == ""
    assert refusal(asked.replace(": in", ": out"), bank=BANK) == ""


@pytest.mark.parametrize(
    ("asked", "bank"),
    [
        ("host: bank.example, protocol: http", "host: bank.example"),
        ("host: bank.example, listen: 8443", "host: bank.example"),
        ("host: www.bank.example", "host: '*.bank.example'"),
        ("host: '*.a.bank.example'", "host: '*.bank.example'"),
        ("host: '*.example'", "host: www.bank.example"),
        ("host: bank.example", "tls: on_demand"),
        ("host: bank.example", "protocol: http"),  # by the redirect to https
        ("tls: on_demand", "host: bank.example, path: /app"),
        ("protocol: http", "host: bank.example"),
        ("protocol: http, path: /login", "protocol: http"),
    ],
)
def test_a_host_that_overlaps_that_of_another_deployment_is_refused(asked: str, bank: str) -> None:
    assert "another deployment serves" in refusal(public(asked), bank=public(bank))


def test_a_path_that_another_deployment_serves_below_the_own_one_is_refused() -> None:
    shop, bank = public("host: a.example"), public("host: a.example, path: /api")
    assert refusal(public("host: a.example", "host: a.example, path: /apis"), shop=shop, bank=bank) == ""
    for path in ("/api/login", "/%61pi/login"):
        assert "serves a.example" in refusal(public(f"host: a.example, path: '{path}'"), shop=shop, bank=bank)


@pytest.mark.parametrize(
    ("asked", "shop", "bank"),
    [
        (public("host: shop.example"), None, BANK),
        (public("host: '*.bank.example', protocol: http"), None, BANK),
        (public("protocol: tcp, listen: 5432"), public("protocol: tcp, listen: '127.0.0.1:5432'"), BANK),
        (public(SHARED, f"{SHARED}/api"), public(SHARED), BANK),
        (public("host: a.example, tls: on_demand"), public("host: a.example"), public("tls: on_demand")),
        (public(FORWARD), None, "endpoints: [{name: a, protocol: http, port: 80, expose: cluster}]"),
        (public(FORWARD.replace("bank", "shop")), None, ""),
        (FOLDER.replace("/srv/shop", "/etc/localtime"), None, ""),
        ("env: {A: $E:SHOP}, capabilities: {drop: [ALL], add: [CHOWN]}, placement: {nodes: [a]}", None, ""),
    ],
)
def test_what_takes_nothing_from_others_is_accepted(asked: str, shop: str | None, bank: str) -> None:
    assert refusal(asked, shop=shop, bank=bank) == ""


@pytest.mark.parametrize("endpoint", ["tcp, listen: '127.0.0.1:3669'", "http, listen: 22", "udp, listen: 51420"])
def test_a_port_that_a_program_of_the_machine_may_need_is_refused(endpoint: str) -> None:
    assert "is new" in refusal(public(f"protocol: {endpoint}"))


@pytest.mark.parametrize(
    ("asked", "expected"),
    [
        (public("host: zl.ops.test"), "name of the dashboard"),
        (public("host: '*.ops.test', protocol: http"), "name of the dashboard"),
        (public("host: '*.free.test'"), "wildcard certificate"),
        (public("host: www.bank.example").replace("public", "cluster"), "serves www.bank.example"),
        (public("host: bank.example, tls_options: {hsts: {max_age: 1h, include_subdomains: true}}"), "HSTS"),
    ],
)
def test_a_host_that_gives_more_than_its_requests_is_refused(asked: str, expected: str) -> None:
    bank = public("host: www.bank.example")
    assert expected in refusal(asked, bank=bank)
    assert refusal(asked, shop=asked, bank=bank) == ""


def test_a_port_of_zlayer_itself_gets_a_warning() -> None:
    (warning,) = own_port_warnings(file("shop", public("protocol: tcp, listen: 3670", "protocol: udp")), CONFIG)
    assert "endpoints.e0 takes port 3670/tcp" in warning


def test_a_system_folder_is_free_only_for_reading() -> None:
    assert "write access to the folder /usr" in refusal("volumes: [{host: /usr, target: /usr}]")


def test_a_caller_for_two_deployments_may_share_a_host_between_them() -> None:
    assert refusal(public(SHARED), bank=BANK, limits=CallerLimits(("bank", "shop"))) == ""


def test_the_first_deploy_of_a_host_warns_about_a_path_that_another_deployment_has() -> None:
    bank, shop = file("bank", BANK), file("shop", public("host: bank.example, path: /login"))
    (warning,) = shared_host_warnings(bank, {"shop": shop}, CONFIG)
    assert warning.startswith("bank shares bank.example with shop, which gets the requests for /login")
    assert shared_host_warnings(bank, {"shop": shop, "bank": bank}, CONFIG) == ()


def test_a_deleted_deployment_keeps_its_grants_and_no_password() -> None:
    fields = (
        "image: {name: web, pull_secret: hub}, env: {A: hunter2, B: $E:SHARED}, command: {args: [hunter2]}, "
        "files: [{target: /f, content: hunter2}], privileged: true, devices: [{path: /dev/fuse}], "
        "capabilities: {add: [NET_ADMIN]}, network: {host_ports: [5432]}, resources: {gpus: 1}, "
        "volumes: [{host: /srv, target: /srv}], placement: {mode: dedicated, nodes: [a]}, "
    ) + public(
        "host: '*.shop.test', listen: 8443, request_headers: {X-Key: hunter2}",
        "host: shop.test, dns: auto, auth: {oidc: google, users: ['@shop.test']}",
    )
    spec, bank = file("shop", fields), file("bank", "env: {B: $E:SHARED}")
    record = record_deletion(spec, [bank], CONFIG, 0.0)
    assert record is not None
    assert b"hunter2" not in msgspec.json.encode(record)
    kept = find_kept_spec(spec, record, [bank], (), CONFIG)
    assert kept is not None
    assert {name for name, _ in find_outside_names(kept)} == {name for name, _ in find_outside_names(spec)}
    check_caller_limits(spec, [bank, kept], SHOP, CONFIG)


@pytest.mark.parametrize(
    ("bank", "api_hosts", "kept_hosts"),
    [
        ("", (), ["*.a.test", "b.test", "c.test"]),
        (public("host: b.test, path: /bank"), (), ["*.a.test", "c.test"]),
        (public("host: c.test"), (), ["*.a.test", "b.test"]),
        (public("host: www.a.test"), (), ["b.test", "c.test"]),
        ("", ("zl.a.test",), ["b.test", "c.test"]),
    ],
)
def test_a_deleted_deployment_keeps_no_host_that_was_taken_since(
    bank: str, api_hosts: tuple[str, ...], kept_hosts: list[str]
) -> None:
    endpoints = public("host: '*.a.test'", "host: b.test", "host: c.test")
    spec = file(
        "shop", endpoints.replace("80, expose: public, protocol: https, host: c", "81, protocol: https, host: c")
    )
    record = record_deletion(spec, [], CONFIG, 0.0)
    assert record is not None
    kept = find_kept_spec(spec, record, [file("bank", bank)], api_hosts, CONFIG)
    assert kept is not None
    assert [endpoint.hosts[0] for endpoint in kept.services["web"].endpoints] == kept_hosts


def test_a_deleted_deployment_does_not_return_as_an_environment_of_another() -> None:
    spec = file("bank-test")
    record = record_deletion(spec, [], CONFIG, 0.0)
    assert record is not None
    environment = msgspec.structs.replace(spec, base="bank", environment="test")
    assert find_kept_spec(environment, record, [], (), CONFIG) is None
