"""Rules between fields that the files in mistakes/ do not cover, and defaults that depend on other fields."""

import pytest

from zlayer.config import SpecLimits
from zlayer.model.deployment import (
    AdaptiveScale,
    CommandCheck,
    Deployment,
    FixedScale,
    ManualScale,
    Overlay,
    Service,
    TcpCheck,
)
from zlayer.spec import Claim, Parsed, SpecInvalidError, claims_of, dump, find_conflicts, parse

HEAD = "version: v1\ndeployment: shop\nservices:\n"


def read(text: str) -> Parsed:
    return parse(text, source="f.yaml", limits=SpecLimits())


def web(body: str, *, more: str = "") -> Parsed:
    """Parse a file with the service `web`, which has an image and `body`. `more`: further services."""
    lines = "".join(f"    {line}\n" for line in body.splitlines())
    return read(f"{HEAD}  web:\n    image: {{name: nginx}}\n{lines}{more}")


def service(body: str, *, more: str = "") -> Service:
    return web(body, more=more).require().services["web"]


def texts(parsed: Parsed) -> str:
    return "\n".join(map(str, parsed.errors))


# -- defaults --------------------------------------------------------------------------------------------------------


def test_the_smallest_file_is_a_deployment_without_services() -> None:
    assert read("version: v1\ndeployment: shop\n").deployment == Deployment(name="shop")


def test_keys_that_are_not_written_keep_their_defaults() -> None:
    found = service("network: {overlays: {global: {enabled: false}}}")
    assert found.network.overlays.global_ == Overlay(enabled=False, encrypted=True, isolated=False)
    assert found.network.overlays.service == Overlay()


def test_scale_without_mode_is_adaptive() -> None:
    assert service("scale: {max: 3}").scale == AdaptiveScale(min=1, max=3)
    assert service("scale: {}").scale == service("env: {}").scale == AdaptiveScale()


WOKEN = "endpoints: [{name: http, protocol: http, port: 80}]\n"


def test_a_service_with_min_0_sleeps_after_5_minutes_and_stops_after_an_hour() -> None:
    assert service(f"{WOKEN}scale: {{min: 0}}").scale == AdaptiveScale(min=0, idle_s=300.0, stop_after_s=3600.0)
    written = service(f"{WOKEN}scale: {{min: 0, idle: 1m, stop_after: 1d}}").scale
    assert written == AdaptiveScale(min=0, idle_s=60.0, stop_after_s=86400.0)


def test_only_services_that_a_request_can_wake_may_sleep() -> None:
    assert "this one has no endpoint" in texts(web("scale: {min: 0}"))
    assert "udp endpoints cannot wake" in texts(
        web("endpoints: [{name: dns, protocol: udp, port: 53}]\nscale: {min: 0}")
    )
    assert "stop_after is only for services that sleep" in texts(web("scale: {min: 1, stop_after: 1h}"))


def test_manual_scale_starts_with_no_replicas() -> None:
    found = service("scale: {mode: manual}")
    assert found.scale == ManualScale()
    assert found.initial_replicas == 0


def test_the_default_check_is_tcp_on_the_first_endpoint_that_is_not_udp() -> None:
    body = "endpoints:\n- {name: a, protocol: udp, port: 1}\n- {name: b, protocol: http, port: 2}"
    assert service(body).health.check == TcpCheck(port=2)
    assert service(f"{body}\nhealth: {{interval: 1s}}").health.check == TcpCheck(port=2)
    assert service(f"{body}\nhealth: {{check: {{type: tcp}}}}").health.check == TcpCheck(port=2)
    assert service("endpoints: [{name: a, protocol: udp, port: 1}]").health.check is None


def test_a_command_as_text_runs_in_a_shell() -> None:
    found = service("health: {check: {type: command, command: test -e /ok}}")
    assert found.health.check == CommandCheck(argv=("/bin/sh", "-c", "test -e /ok"))


def test_a_shared_writable_volume_means_recreate_and_one_replica() -> None:
    found = service("volumes: [{name: data, target: /data}]")
    assert (found.update.strategy, found.scale) == ("recreate", FixedScale(replicas=1))
    found = service("volumes: [{host: /srv, target: /data}]\nupdate: {max_parallel: 2}")
    assert (found.update.strategy, found.update.max_parallel, found.scale) == ("recreate", 2, FixedScale(replicas=1))


@pytest.mark.parametrize("volume", ["name: d, per_replica: true", "name: d, read_only: true", "tmpfs: true"])
def test_other_volumes_do_not_change_scale_and_update(volume: str) -> None:
    found = service(f"volumes: [{{{volume}, target: /data}}]\nscale: {{mode: fixed, replicas: 3}}")
    assert (found.update.strategy, found.scale) == ("rolling", FixedScale(replicas=3))


def test_a_shared_volume_allows_scales_of_at_most_one_replica() -> None:
    volume = "volumes: [{name: data, target: /data}]\n"
    assert service(f"{volume}scale: {{min: 1, max: 1}}").scale == AdaptiveScale(min=1, max=1)
    assert service(f"{volume}scale: {{mode: fixed, replicas: 0}}").scale == FixedScale(replicas=0)
    assert "at most 1 replica" in texts(web(f"{volume}scale: {{mode: manual}}"))


def test_a_singleton_allows_only_recreate_and_one_replica() -> None:
    found = service("placement: {singleton: true}")
    assert (found.update.strategy, found.scale) == ("recreate", FixedScale(replicas=1))
    for scale in ("{mode: fixed, replicas: 0}", "{max: 1}", "{mode: manual}"):
        assert "placement.singleton allows only" in texts(web(f"placement: {{singleton: true}}\nscale: {scale}"))
    assert "allows only recreate" in texts(web("placement: {singleton: true}\nupdate: {strategy: rolling}"))


def test_listen_defaults_to_the_port_for_tcp_and_to_the_nodes_port_for_http() -> None:
    found = service(
        "endpoints:\n"
        "- {name: a, protocol: tcp, port: 5432, expose: public}\n"
        "- {name: b, protocol: http, port: 80, expose: public}\n"
        "- {name: c, protocol: tcp, port: 1}"
    )
    assert [one.listen for one in found.endpoints] == [5432, None, None]


def test_https_has_auto_tls_and_public_443_redirects() -> None:
    found = service(
        "endpoints:\n"
        "- {name: a, protocol: https, port: 1, expose: public, host: a.example.com}\n"
        "- {name: b, protocol: https, port: 2, expose: public, host: b.example.com, listen: 8443}\n"
        "- {name: c, protocol: https, port: 3}\n"
        "- {name: d, protocol: http, port: 4}"
    )
    assert [one.tls for one in found.endpoints] == ["auto", "auto", "auto", None]
    assert [one.redirect_https for one in found.endpoints] == [True, False, False, False]


def test_texts_stay_as_written() -> None:
    found = service(
        'env: {A: 1.10, B: True, C: 0x10, D: "no", E: 017}\nlabels: {v: 1.0}\ncommand: {args: [1.10, true, x]}'
    )
    assert found.env == {"A": "1.10", "B": "True", "C": "0x10", "D": "no", "E": "017"}
    assert found.labels == {"v": "1.0"}
    assert found.command.args == ("1.10", "true", "x")


@pytest.mark.parametrize(("mode", "bits"), [("0444", 0o444), ('"444"', 0o444), ("0o444", 0o444), ('"0600"', 0o600)])
def test_modes_are_octal_and_cause_no_warning(mode: str, bits: int) -> None:
    parsed = web(f"files: [{{content: x, target: /a, mode: {mode}}}]")
    assert parsed.require().services["web"].files[0].mode == bits
    assert parsed.warnings == ()


def test_a_cron_nickname_becomes_fields() -> None:
    found = service("rtype: cron\nschedule: '@weekly'\ntimezone: UTC\nconcurrency: replace\ncatch_up: once")
    assert (found.schedule, found.concurrency, found.catch_up) == ("0 0 * * 0", "replace", "once")
    assert found.initial_replicas == 0


# -- mistakes --------------------------------------------------------------------------------------------------------


def test_all_mistakes_are_reported_in_the_order_of_the_file() -> None:
    parsed = web(
        "rtype: jbo\nendpoints: [{name: http, port: 0}]\nscale: {mode: fixed, replicas: -1}\nenv: {A: }\nfoo: 1"
    )
    assert [one.path for one in parsed.errors] == [
        "services.web.rtype",
        "services.web.endpoints[0].protocol",
        "services.web.endpoints[0].port",
        "services.web.scale.replicas",
        "services.web.env.A",
        "services.web.foo",
    ]
    with pytest.raises(SpecInvalidError) as caught:
        parsed.require()
    assert caught.value.mistakes == parsed.errors
    assert str(caught.value).count("\n") == 5


def test_an_invalid_value_causes_no_second_mistake() -> None:
    assert len(web("endpoints: [{name: a, protocol: htp, port: 80, tls: auto, listen: 80}]\nscale: 3").errors) == 3
    assert len(web("depends: [{service: db, condition: redy}]", more="  db: 3\n").errors) == 3


def test_an_alias_repeats_a_value() -> None:
    parsed = read(f"{HEAD}  a: &a\n    image: {{name: nginx}}\n  b: *a\n")
    assert parsed.require().services["b"].image == parsed.require().services["a"].image
    assert [one.name for one in parsed.require().services.values()] == ["a", "b"]


ENDPOINT = "{{name: {}, protocol: {}, port: {}, expose: public{}}}"


@pytest.mark.parametrize(
    ("first", "second", "conflict"),
    [
        (("http", 80, ""), ("http", 81, ""), True),
        (("http", 80, ", path: /a"), ("http", 81, ", path: /a/"), True),
        (("http", 80, ", path: /a"), ("http", 81, ", path: /b"), False),
        (("http", 80, ", host: A.x"), ("websocket", 81, ", host: [b.x, a.x]"), True),
        (("http", 80, ", host: a.x"), ("http", 81, ""), False),
        (("http", 80, ""), ("http", 81, ", listen: 8080"), False),
        (("http", 80, ", listen: 8443"), ("https", 81, ", listen: 8443, host: a.x"), True),
        (("http", 80, ", listen: 5432"), ("tcp", 5432, ""), True),
        (("tcp", 53, ""), ("udp", 53, ""), False),
        (("tcp", 53, ", listen: 127.0.0.1:53"), ("tcp", 53, ', listen: "[::1]:53"'), False),
        (("tcp", 53, ", listen: 127.0.0.1:53"), ("tcp", 54, ", listen: 127.0.0.1:53"), True),
        (("http", 80, ", listen: 127.0.0.1:80"), ("http", 81, ", path: /b"), True),
        (("tcp", 53, ""), ("tcp", 54, ", listen: 53"), True),
        (("udp", 53, ""), ("udp", 54, ", listen: 53"), True),
        (("https", 80, ", host: a.x, tls: passthrough"), ("https", 81, ", host: a.x, path: /b"), True),
        (("https", 80, ", host: a.x, tls: passthrough"), ("https", 81, ", host: b.x"), False),
        (("https", 80, ", host: a.x"), ("tcp", 81, ", listen: 80"), True),
        (("tcp", 81, ", listen: 80"), ("https", 80, ", host: a.x"), True),
        (("tcp", 81, ", listen: 80"), ("https", 80, ", host: a.x, redirect_https: false"), True),
        (
            ("tcp", 81, ", listen: 80"),
            ("https", 80, ", host: a.x, redirect_https: false, tls: manual, tls_secret: a"),
            False,
        ),
    ],
)
def test_public_claims_of_a_file(first: tuple[str, int, str], second: tuple[str, int, str], conflict: bool) -> None:
    a, b = ENDPOINT.format("a", *first), ENDPOINT.format("b", *second)
    parsed = web(f"endpoints: [{a}]", more=f"  api:\n    image: {{name: nginx}}\n    endpoints: [{b}]\n")
    assert [one.path.rpartition(".")[0] for one in parsed.errors] == ["services.api.endpoints[0]"] * conflict, texts(
        parsed
    )
    if conflict:
        assert "already in use" in texts(parsed)
        assert "by endpoint web.a" in texts(parsed)


@pytest.mark.parametrize(
    ("written", "address", "port"),
    [
        ("8080", "", 8080),
        ("0.0.0.0:8080", "", 8080),
        ("127.0.0.1:8080", "127.0.0.1", 8080),
        ('"[0::1]:8080"', "::1", 8080),
    ],
)
def test_a_public_port_is_on_all_addresses_or_on_one(written: str, address: str, port: int) -> None:
    deployment = web(f"endpoints: [{{name: a, protocol: tcp, port: 80, expose: public, listen: {written}}}]").require()
    endpoint = deployment.services["web"].endpoints[0]
    assert (endpoint.listen_address, endpoint.listen) == (address, port)
    assert parse(dump(deployment), source="again", limits=SpecLimits()).require() == deployment


@pytest.mark.parametrize(
    ("written", "fix"),
    [
        ("localhost:8080", "write `127.0.0.1:8080`"),
        ("db.example:8080", "an address of the nodes, not a name"),
        ('"::1:8080"', 'write `"[::1]:8080"`'),
        ("127.0.0.1:80800", "write e.g. 15432"),
        ("80800", "from 1 to 65535"),
    ],
)
def test_an_invalid_listen_address_is_rejected(written: str, fix: str) -> None:
    parsed = web(f"endpoints: [{{name: a, protocol: tcp, port: 80, expose: public, listen: {written}}}]")
    assert len(parsed.errors) == 1
    assert fix in texts(parsed)


def test_claims_across_deployments_use_the_nodes_ports() -> None:
    one = web("endpoints: [{name: a, protocol: http, port: 80, expose: public}]").require()
    other = web("endpoints: [{name: b, protocol: http, port: 80, expose: public, listen: 8080}]").require()
    assert list(find_conflicts([*_claims(one, 80), *_claims(other, 80)])) == []
    ((first, second, why),) = find_conflicts([*_claims(one, 8080), *_claims(other, 8080)])
    assert (first.endpoint, second.endpoint) == ("a", "b")
    assert why == "port 8080, any host, path / is already in use"


def _claims(deployment: Deployment, http_port: int) -> list[Claim]:
    return list(claims_of(deployment, http_port=http_port, https_port=443))


def test_http_kinds_share_a_port_inside_a_service_when_host_or_path_differ() -> None:
    body = "endpoints: [{name: a, protocol: http, port: 80}, {name: b, protocol: websocket, port: 80, path: /ws}]"
    assert web(body).errors == ()
    assert "port 80" in texts(web(body.replace(", path: /ws", "")))
    assert "in use for http" in texts(web(body.replace("websocket", "tcp").replace(", path: /ws", "")))


def test_http_and_https_share_the_containers_port_when_https_is_public() -> None:
    plain = "{name: a, protocol: http, port: 8080, expose: public, host: b.x}"
    secure = "{name: b, protocol: https, port: 8080, host: a.x, expose: public}"
    assert web(f"endpoints: [{plain}, {secure}]").errors == ()
    parsed = web(f"endpoints: [{plain}, {secure.replace('public', 'internal')}]")
    assert "port 8080 is already in use for http by endpoint a" in texts(parsed)
    assert "make the https one public" in texts(parsed)


def test_the_name_in_hash_on_is_limited_like_in_the_data_plane() -> None:
    body = "endpoints: [{name: a, protocol: http, port: 80, lb: hash, hash_on: 'header:NAME'}]"
    assert web(body.replace("NAME", "x" * 255)).errors == ()
    assert "write a name of at most 255" in texts(web(body.replace("NAME", "x" * 256)))


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("protocol: http", "sticky is only for public endpoints"),
        ("protocol: http, expose: public, lb: hash, hash_on: ip", "sticky and lb: hash both select"),
        ("protocol: https, expose: public, tls: passthrough", "sticky needs decrypted requests"),
        ("protocol: tcp, expose: public", "sticky"),
    ],
)
def test_sticky_is_refused_where_no_cookie_can_select_the_replica(fields: str, expected: str) -> None:
    assert web("endpoints: [{name: a, protocol: http, port: 80, expose: public, sticky: true}]").errors == ()
    parsed = web(f"endpoints: [{{name: a, port: 80, sticky: true, {fields}}}]")
    assert (len(parsed.errors), expected in texts(parsed)) == (1, True)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("protocol: http, expose: public", "http3 is only for https"),
        ("protocol: https", "http3 is only for public endpoints"),
        ("protocol: https, expose: public, tls: passthrough", "http3 needs decrypted requests"),
        ("protocol: https, expose: public, proxy_protocol: in", "send a PROXY header"),
    ],
)
def test_http3_is_refused_where_the_proxy_cannot_serve_it(fields: str, expected: str) -> None:
    parsed = web(f"endpoints: [{{name: a, port: 80, host: a.test, http3: true, {fields}}}]")
    assert (len(parsed.errors), expected in texts(parsed)) == (1, True), texts(parsed)


@pytest.mark.parametrize("listen", ["443", "'192.0.2.1:443'"])
@pytest.mark.parametrize("is_udp_first", [False, True])
def test_http3_conflicts_with_a_udp_endpoint_on_its_port(listen: str, is_udp_first: bool) -> None:
    site = "{name: a, protocol: https, port: 80, expose: public, host: a.test, http3: HTTP3}"
    game = f"{{name: b, protocol: udp, port: 81, expose: public, listen: {listen}}}"
    body = f"endpoints: [{game}, {site}]" if is_udp_first else f"endpoints: [{site}, {game}]"
    assert web(body.replace("HTTP3", "false")).errors == ()
    assert "port 443/udp is already in use" in texts(web(body.replace("HTTP3", "true")))


def test_an_ipv6_host_is_stored_as_browsers_send_it() -> None:
    body = "endpoints: [{name: a, protocol: https, port: 80, expose: public, host: 'HOST'}]"
    for host in ("2001:DB8:0::7", "[2001:db8::7]"):
        assert web(body.replace("HOST", host)).require().services["web"].endpoints[0].hosts == ("[2001:db8::7]",)
    assert "no valid IPv6 address" in texts(web(body.replace("HOST", "2001:db8:7")))
    assert "a host with a port" in texts(web(body.replace("HOST", "[2001:db8::7]:443")))


def test_retries_are_limited_like_in_the_data_plane() -> None:
    assert web("endpoints: [{name: a, protocol: http, port: 80, retries: 3}]").errors == ()
    assert "retries: found the integer 4" in texts(web("endpoints: [{name: a, protocol: http, port: 80, retries: 4}]"))


@pytest.mark.parametrize(
    ("written", "found"),
    [
        ("oci:images/web", "oci:/srv/shop/images/web"),
        ("oci:../web:v1", "oci:/srv/web:v1"),
        ("oci-archive:./web.tar", "oci-archive:/srv/shop/web.tar"),
        ("oci:/images/web", "oci:/images/web"),
        ("nginx:1", "nginx:1"),
    ],
)
def test_relative_layouts_start_at_the_files_folder(written: str, found: str) -> None:
    text = f"{HEAD}  web:\n    image: {{name: '{written}'}}\n"
    parsed = parse(text, source="f.yaml", limits=SpecLimits(), folder="/srv/shop")
    assert parsed.require().services["web"].image.name == found


def test_a_folder_with_characters_that_references_forbid_is_reported() -> None:
    text = f"{HEAD}  web:\n    image: {{name: 'oci:web'}}\n"
    parsed = parse(text, source="f.yaml", limits=SpecLimits(), folder="/srv/my shop")
    assert "relative to /srv/my shop: it contains spaces" in texts(parsed)


def test_a_long_chain_of_dependencies_causes_no_recursion_error() -> None:
    chain = "".join(
        f"  s{number}:\n    image: {{name: n}}\n    depends: [{{service: s{number + 1}}}]\n" for number in range(3000)
    )
    parsed = read(f"{HEAD}{chain}  s3000:\n    image: {{name: n}}\n    depends: [{{service: s0}}]\n")
    assert len(parsed.errors) == 1
    assert "wait for each other: s0 -> s1" in texts(parsed)


def test_a_service_can_wait_until_a_job_started_or_completed() -> None:
    job = "  job:\n    rtype: job\n    image: {name: n}\n"
    assert web("depends: [{service: job, condition: started}]", more=job).errors == ()
    assert web("depends: [{service: job, condition: completed}]", more=job).errors == ()


# -- expose: cluster -------------------------------------------------------------------------------------------------


def test_an_endpoint_for_the_cluster_is_internal_for_older_versions() -> None:
    (found,) = (
        web("endpoints: [{name: a, protocol: tcp, port: 5432, expose: cluster}]").require().services["web"].endpoints
    )
    assert (found.expose, found.for_cluster, found.exposure) == ("internal", True, "cluster")


def test_an_internal_endpoint_on_a_port_for_the_cluster_is_rejected() -> None:
    opened = "{name: a, protocol: http, port: 8080, path: /api, expose: cluster}"
    (mistake,) = web(f"endpoints: [{opened}, {{name: b, protocol: http, port: 8080, path: /admin}}]").errors
    assert mistake.path == "services.web.endpoints[1].expose"
    assert "a opens port 8080 to all deployments" in mistake.text
    both = f"endpoints: [{opened}, {{name: b, protocol: http, port: 8080, path: /api, expose: public}}]"
    assert web(both).errors == ()  # the public endpoint is served only on the nodes' addresses
    assert web(f"endpoints: [{opened}, {{name: b, protocol: udp, port: 8080}}]").errors == ()


def test_options_of_public_endpoints_are_rejected_for_the_cluster() -> None:
    found = web("endpoints: [{name: a, protocol: tcp, port: 1, expose: cluster, listen: 2, proxy_protocol: in}]").errors
    assert ["this one is cluster" in found[0].text, "an endpoint that is cluster" in found[1].text] == [True, True]


# -- files as bytes --------------------------------------------------------------------------------------------------


def test_bom_and_crlf_are_fine() -> None:
    assert read("\ufeffversion: v1\r\ndeployment: shop\r\n").errors == ()
    raw = b"\xef\xbb\xbfversion: v1\r\ndeployment: ab\r\n"
    (mistake,) = parse(raw, source="f.yaml", limits=SpecLimits()).errors
    assert (mistake.line, mistake.column) == (2, 13)


def test_invalid_utf_8_is_reported_at_its_position() -> None:
    (mistake,) = parse("version: v1\ndeployment: café\n".encode("latin-1"), source="f", limits=SpecLimits()).errors
    assert (mistake.line, mistake.column, mistake.fix) == (2, 16, "save the file as UTF-8 text")


def test_a_file_over_the_limit_is_not_parsed() -> None:
    (mistake,) = parse(b"#" * 101, source="f", limits=SpecLimits(max_bytes=100)).errors
    assert "at most 100" in str(mistake)


def test_written_names_every_path_of_the_file() -> None:
    parsed = web("scale: {mode: fixed, replicas: 2}\nendpoints: [{name: a, protocol: http, port: 80}]\nenv: {A: b}")
    assert parsed.written >= {
        "services.web.scale.mode",
        "services.web.scale.replicas",
        "services.web.endpoints[0].port",
        "services.web.env.A",
    }
    assert "services.web.health" not in parsed.written


# -- placement -------------------------------------------------------------------------------------------------------


def test_per_node_allows_one_replica_per_node_and_a_writable_folder_of_each() -> None:
    found = service("scale: {mode: per_node}\nvolumes: [{host: /srv, target: /data}]")
    assert (found.placement.replicas_per_node, found.update.strategy, found.takes_places) == (1, "rolling", True)


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("scale: {mode: per_node}\nplacement: {max_per_node: 2}", "found 2, but scale.mode is per_node"),
        ("scale: {mode: per_node}\nplacement: {singleton: true}", "placement.singleton allows only"),
        ("scale: {mode: per_node}\nvolumes: [{name: data, target: /data}]", "the writable volume at /data allows only"),
        ("network: {host: true}\nsysctls: {net.core.somaxconn: 9}", "would change the whole node"),
        (
            "network: {host: true}\nendpoints: [{name: a, protocol: tcp, port: 81, expose: public, listen: 81}]",
            "the container itself uses port 81 of the node",
        ),
        ("resources: {memory: 1Gi, reserve: {memory: 2Gi}}", "more than the limit in resources.memory"),
        ("network_mode: host", "write `network: {host: true}`"),
        ("devices: ['/dev/fuse:/dev/fuse']", "write `/dev/fuse`"),
        ("network: {share: web}", 'there is no other service "web" in this file'),
        ("network: {share: vpn}\nscale: {mode: fixed, replicas: 2}", "the number of replicas is that of vpn"),
        ("placement: {near: [db]}", 'there is no service "db" in this file'),
        ("placement: {near: [web]}", "no replica could be the first: web needs web"),
    ],
)
def test_placements_that_no_node_could_satisfy_are_refused(body: str, expected: str) -> None:
    assert expected in texts(web(body, more="  vpn: {image: {name: vpn}}\n"))


# -- standby ---------------------------------------------------------------------------------------------------------

DATA = "volumes: [{name: data, target: /data}]\n"


def test_a_postgresql_standby_makes_the_service_a_singleton() -> None:
    found = service(DATA + "standby: {}")
    assert found.placement.singleton
    assert (found.update.strategy, found.scale) == ("recreate", FixedScale(replicas=1))
    assert not service(DATA + "standby: {every: 15m}").placement.singleton


@pytest.mark.parametrize(
    ("written", "is_synchronous"), [("", True), ("synchronous: false", False), ("every: 15m", False)]
)
def test_a_postgresql_standby_is_synchronous_unless_the_file_says_otherwise(written: str, is_synchronous: bool) -> None:
    assert service(DATA + f"standby: {{{written}}}").standby.synchronous == is_synchronous


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("standby: {}", "exactly one volume"),
        ("standby: {every: 15m}", "has none that it writes to"),
        (DATA + "standby: {every: 5s}", "at least 1m"),
        (DATA + "standby: {every: 5m, synchronous: true}", "cannot be synchronous"),
        ("standby: {}\nvolumes: [{host: /srv/db, target: /data}]", "exactly one volume"),
        ("standby: {}\nvolumes: [{name: data, target: /data, per_replica: true}]", "exactly one volume"),
        (DATA + "standby: {}\nscale: {mode: fixed, replicas: 2}", "standby allows only fixed with 1 replica"),
        (DATA + "standby: {}\nplacement: {singleton: false}", "only from a singleton"),
        (DATA + "standby: {}\nplacement: {nodes: [db1]}", "only db1 is allowed"),
        (DATA + "standby: {}\nnetwork: {host: true}", "needs its own network"),
        (DATA + "standby: {every: 15m}\nscale: {mode: per_node}", "runs on every node"),
        (DATA + "standby: {}\nrtype: job", "standby is only for rtype: service"),
    ],
)
def test_a_service_that_cannot_have_a_standby_is_refused(body: str, text: str) -> None:
    assert text in texts(web(body))
