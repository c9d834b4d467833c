import msgspec
import pytest

from zlayer.config import Config, NetworkConfig
from zlayer.control.admission.admission_core import (
    AdmissionPlan,
    ExistingRecords,
    auth_service_warnings,
    check_scale,
    extra_host_warnings,
    host_network_warnings,
    plan_admission,
    trusted_proxy_warnings,
)
from zlayer.errors import AddressesExhaustedError, ConflictError, InvalidError
from zlayer.model.deployment import (
    AdaptiveScale,
    Deployment,
    Endpoint,
    ExtraHost,
    FixedScale,
    ImageSpec,
    ManualScale,
    Network,
    Placement,
    Scale,
    Service,
    Targets,
    Volume,
)
from zlayer.model.edge.http_rules import ForwardAuth
from zlayer.model.records import DeploymentRecord, ScaleRecord, VirtualAddress
from zlayer.model.storage.data import WITHOUT_DATA

NOW = 100.0
CONFIG = Config()


def service(name: str = "web", scale: Scale | None = None, *endpoints: Endpoint) -> Service:
    return Service(name=name, image=ImageSpec(name="web:1"), scale=scale or FixedScale(replicas=2), endpoints=endpoints)


def public(protocol: str = "http", **more: object) -> Endpoint:
    endpoint = Endpoint(name="one", protocol=protocol, port=8080, expose="public")  # type: ignore[arg-type]
    return msgspec.structs.replace(endpoint, **more)


def deployment(*services: Service, name: str = "shop") -> Deployment:
    return Deployment(name=name, services={one.name: one for one in services})


def record(spec: Deployment, revision: int = 1, *, deleting: bool = False) -> DeploymentRecord:
    return DeploymentRecord(spec=spec, revision=revision, created_at=1.0, updated_at=1.0, deleting=deleting)


def live(wanted: int) -> ScaleRecord:
    return ScaleRecord(wanted=wanted, by="operator", reason="", at=1.0)


def planned(spec: Deployment, existing: ExistingRecords | None = None) -> AdmissionPlan:
    return plan_admission(spec, existing if existing is not None else ExistingRecords(), NOW, CONFIG)


@pytest.mark.parametrize(
    "volume", [Volume(name="data", target="/data", read_only=True), Volume(host="/srv/data", target="/data")]
)
def test_a_deploy_does_not_start_a_service_that_waits_for_its_data(volume: Volume) -> None:
    without_volumes = service("db", FixedScale(replicas=1))
    spec = deployment(msgspec.structs.replace(without_volumes, volumes=(volume,)))
    waiting = ScaleRecord(wanted=0, by="operator", reason=WITHOUT_DATA, at=1.0, stopped=3)
    existing = ExistingRecords(record=record(spec), scales={"db": waiting})
    assert planned(spec, existing).scales == {"db": msgspec.structs.replace(waiting, stopped=1)}
    assert planned(deployment(without_volumes), existing).scales["db"].wanted == 1


def test_the_first_revision_is_1_and_the_next_keeps_the_creation_time() -> None:
    first = planned(deployment(service()))
    assert first.record == DeploymentRecord(spec=deployment(service()), revision=1, created_at=NOW, updated_at=NOW)
    again = planned(deployment(service("api")), ExistingRecords(record=record(deployment(service()))))
    assert again.record is not None
    assert (again.record.revision, again.record.created_at) == (2, 1.0)


def test_an_unchanged_spec_makes_no_revision() -> None:
    spec = deployment(service())
    first = planned(spec)
    addresses = {("shop", name): one for name, one in first.addresses.items()}
    existing = ExistingRecords(record=record(spec), scales=first.scales, addresses=addresses)
    assert planned(spec, existing).is_empty


@pytest.mark.parametrize("per_replica", [True, False])
def test_a_change_of_per_replica_that_would_lose_data_is_refused(per_replica: bool) -> None:
    def db(*volumes: Volume) -> Deployment:
        return deployment(msgspec.structs.replace(service("db", FixedScale(replicas=1)), volumes=volumes))

    before = Volume(name="data", target="/data", per_replica=not per_replica)
    after = msgspec.structs.replace(before, per_replica=per_replica)
    existing = ExistingRecords(record=record(db(before)))
    with pytest.raises(ConflictError, match=r"per_replica of volume data cannot change") as caught:
        planned(db(after), existing)
    assert f"per_replica: {str(not per_replica).lower()}" in caught.value.fix
    assert planned(db(msgspec.structs.replace(after, name="other")), existing).record is not None
    assert planned(db(msgspec.structs.replace(before, target="/var/lib")), existing).record is not None
    assert plan_admission(db(after), existing, NOW, CONFIG, rolled_back_from=1).record is not None


def test_addresses_are_the_lowest_free_ones_and_stay() -> None:
    taken = VirtualAddress(
        deployment="other", service="web", address4="10.200.240.1", address6="fd7a:6c61:7965:fff0::1"
    )
    given = planned(deployment(service("api"), service("web")), ExistingRecords(addresses={("other", "web"): taken}))
    assert [one.address4 for one in given.addresses.values()] == ["10.200.240.2", "10.200.240.3"]
    assert given.addresses["api"].address6 == "fd7a:6c61:7965:fff0::2"
    kept = ExistingRecords(addresses={("shop", name): one for name, one in given.addresses.items()})
    assert planned(deployment(service("api"), service("web")), kept).addresses == {}


def test_a_full_prefix_is_refused() -> None:
    config = Config(network=NetworkConfig(service_prefix4="10.200.240.0/30"))
    with pytest.raises(AddressesExhaustedError, match=r"no virtual address is left for shop\.c"):
        plan_admission(deployment(service("a"), service("b"), service("c")), ExistingRecords(), NOW, config)


@pytest.mark.parametrize(
    ("scale", "before", "after"),
    [
        (FixedScale(replicas=2), None, 2),
        (FixedScale(replicas=2), 5, 2),
        (AdaptiveScale(min=2, max=4), None, 2),
        (AdaptiveScale(min=2, max=4), 3, 3),
        (AdaptiveScale(min=2, max=4), 0, 2),
        (AdaptiveScale(min=2, max=4), 5, 2),
        (AdaptiveScale(min=2, max=4, targets=Targets(rps=5)), 5, 4),
        (ManualScale(), None, 0),
        (ManualScale(), 4, 4),
    ],
)
def test_the_number_of_replicas_after_a_deploy(scale: Scale, before: int | None, after: int) -> None:
    scales = {"web": live(before)} if before is not None else {}
    given = planned(deployment(service("web", scale)), ExistingRecords(scales=scales))
    assert given.scales.get("web", scales.get("web")).wanted == after  # type: ignore[union-attr]
    assert ("web" in given.scales) == (before != after)


def test_a_roll_back_keeps_the_number_of_replicas_if_both_specs_allow_it() -> None:
    good = service("web", FixedScale(replicas=1))
    shared = msgspec.structs.replace(good, volumes=(Volume(name="data", target="/data"),))
    for before, after, wanted in (
        (good, good, 4),
        (good, shared, 1),
        (service("web", FixedScale(replicas=3)), good, 1),
        (service("api"), good, 1),
    ):
        existing = ExistingRecords(record=record(deployment(before), 2), scales={"web": live(4)})
        given = plan_admission(deployment(after), existing, NOW, CONFIG, rolled_back_from=2)
        assert given.scales.get("web", live(4)).wanted == wanted


def other(*endpoints: Endpoint) -> ExistingRecords:
    """Return the records with another deployment that has these endpoints."""
    return ExistingRecords(others=[deployment(service("front", None, *endpoints), name="Blog")])


def test_a_claim_of_another_deployment_is_a_conflict_that_names_it() -> None:
    existing = other(public())
    with pytest.raises(ConflictError, match=r"port 80, any host, path / is already in use by Blog\.front\.one"):
        planned(deployment(service("web", None, public())), existing)
    with pytest.raises(ConflictError, match=r"Blog\.front.*choose another `listen`, or take the other deployment down"):
        planned(deployment(service("web", None, public("tcp", listen=80))), existing)
    planned(deployment(service("web", None, public(path="/shop"))), existing)
    planned(deployment(service("web", None, public("udp", listen=80))), existing)
    planned(deployment(service("web", None, Endpoint(name="one", protocol="http", port=80))), existing)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (public(listen=8443), public("https", listen=8443, hosts=("b.example",), tls="manual")),
        (public("https", hosts=("a.example",), tls="passthrough"), public("https", hosts=("a.example",), path="/x")),
        (public("https", hosts=("a.example",), tls="auto"), public("tcp", listen=80)),
        (public("https", hosts=("a.example",), tls="manual", redirect_https=True), public("tcp", listen=80)),
    ],
    ids=["http against https", "passthrough against a path", "tcp on the port of a CA's questions", "of redirects"],
)
def test_endpoints_that_conflict_in_one_file_also_conflict_between_deployments(
    first: Endpoint, second: Endpoint
) -> None:
    for one, two in ((first, second), (second, first)):
        with pytest.raises(ConflictError, match=r"is already in use for|is already in use by"):
            planned(deployment(service("web", None, one)), other(two))


@pytest.mark.parametrize(
    ("first", "second", "is_fine"),
    [
        (public(hosts=("a.x",), proxy_protocol="in"), public(hosts=("b.x",)), False),
        (public(hosts=("a.x",), proxy_protocol="in"), public(hosts=("b.x",), proxy_protocol="both"), True),
        (public(hosts=("a.x",), proxy_protocol="out"), public(hosts=("b.x",)), True),
        (public(hosts=("a.x",), proxy_protocol="in"), public("https", hosts=("b.x",), tls="auto"), True),
    ],
    ids=["one with headers", "both with", "out is no matter", "redirects"],
)
def test_endpoints_that_share_a_port_must_agree_on_proxy_headers(
    first: Endpoint, second: Endpoint, is_fine: bool
) -> None:
    for one, two in ((first, second), (second, first)):
        if is_fine:
            planned(deployment(service("web", None, one)), other(two))
            continue
        with pytest.raises(ConflictError, match=r"a PROXY header by Blog\.front\.one.*the same `proxy_protocol`"):
            planned(deployment(service("web", None, one)), other(two))


def test_a_conflict_between_other_deployments_blocks_no_deploy() -> None:
    existing = other(public(listen=81), public("tcp", listen=81))
    planned(deployment(service("web", None, public())), existing)


def test_a_name_in_other_case_and_a_deleting_deployment_are_conflicts() -> None:
    with pytest.raises(ConflictError, match="a deployment named shop exists"):
        planned(deployment(name="Shop"), ExistingRecords(record=record(deployment())))
    with pytest.raises(ConflictError, match="is being deleted"):
        planned(deployment(), ExistingRecords(record=record(deployment(), deleting=True)))


@pytest.mark.parametrize(
    ("scale", "wanted", "is_fine"),
    [
        (FixedScale(replicas=1), 9, True),
        (FixedScale(replicas=1), -1, False),
        (ManualScale(), 3, True),
        (AdaptiveScale(min=2, max=4), 0, True),
        (AdaptiveScale(min=2, max=4), 1, False),
        (AdaptiveScale(min=2, max=4), 4, True),
        (AdaptiveScale(min=2, max=4), 5, False),
    ],
)
def test_the_allowed_numbers_of_replicas(scale: Scale, wanted: int, is_fine: bool) -> None:
    if is_fine:
        check_scale(service("web", scale), wanted, "shop")
        return
    with pytest.raises(InvalidError, match=r"cannot scale shop\.web"):
        check_scale(service("web", scale), wanted, "shop")


def test_jobs_and_singletons_are_not_scaled() -> None:
    with pytest.raises(InvalidError, match="is a job"):
        check_scale(msgspec.structs.replace(service(), rtype="job"), 1, "shop")
    single = msgspec.structs.replace(service(), placement=Placement(singleton=True))
    with pytest.raises(InvalidError, match="singleton"):
        check_scale(single, 2, "shop")


@pytest.mark.parametrize(
    ("volume", "is_fine"),
    [
        (Volume(name="data", target="/data"), False),
        (Volume(host="/srv", target="/data"), False),
        (Volume(name="data", target="/data", per_replica=True), True),
        (Volume(name="data", target="/data", read_only=True), True),
        (Volume(tmpfs=True, target="/data"), True),
    ],
)
def test_only_one_replica_may_write_to_a_shared_volume(volume: Volume, is_fine: bool) -> None:
    db = msgspec.structs.replace(service("db", FixedScale(replicas=1)), volumes=(volume,))
    check_scale(db, 1, "shop")
    if is_fine:
        check_scale(db, 3, "shop")
        return
    with pytest.raises(InvalidError, match="would write to the same volume at /data"):
        check_scale(db, 3, "shop")


def test_allowing_a_trusted_proxy_is_worth_a_warning() -> None:
    spec = deployment(service("web", None, public(allow=("10.0.0.5/32", "::1/128"))))
    (warning,) = trusted_proxy_warnings(spec, ("192.0.2.0/24", "10.0.0.0/8"))
    assert warning.startswith("shop/web/one: `allow` contains the trusted proxy 10.0.0.0/8")
    assert trusted_proxy_warnings(spec, ("192.0.2.0/24",)) == ()


@pytest.mark.parametrize(("allow", "is_wide"), [("10.0.0.0/8", True), ("fc00::/7", True), ("10.8.0.0/24", False)])
def test_a_wide_allow_omits_containers_from_the_next_deploy_of_a_file(allow: str, is_wide: bool) -> None:
    spec = deployment(service("web", None, public(allow=(allow,))))
    changed = deployment(*spec.services.values(), service("more"))
    earlier = ExistingRecords(record=record(spec))
    assert not planned(changed, earlier).record.allow_omits_containers  # as by a restart
    deployed = plan_admission(spec, earlier, NOW, CONFIG, is_file=True).record
    assert (deployed is not None) == is_wide
    if deployed is not None:
        assert planned(changed, ExistingRecords(record=deployed)).record.allow_omits_containers
        assert plan_admission(spec, ExistingRecords(record=deployed), NOW, CONFIG, is_file=True).record is None


def test_a_missing_auth_service_is_worth_a_warning() -> None:
    asked = public(auth=ForwardAuth(service="login.SSO"))
    shop = deployment(service("web", None, asked))
    (warning,) = auth_service_warnings(shop, {})
    assert warning.startswith("shop/web/one: requests get status 502 until SSO has a service login")
    for expose, for_cluster, count in (("internal", False, 1), ("internal", True, 0), ("public", False, 0)):
        login = msgspec.structs.replace(public(), expose=expose, for_cluster=for_cluster)
        sso = deployment(service("login", None, login), name="sso")
        assert len(auth_service_warnings(shop, {"sso": sso})) == count


def test_a_port_of_the_node_that_the_proxy_uses_is_worth_a_warning() -> None:
    hub = msgspec.structs.replace(service("hub", None, public()), network=Network(host=True))
    elsewhere = deployment(service("web", None, public()), name="blog")
    assert host_network_warnings(deployment(hub), {"blog": elsewhere}) == ()  # only its container has that port
    other = deployment(service("web", None, public(listen=8080)), name="blog")
    (warning,) = host_network_warnings(deployment(hub), {"blog": other})
    assert "is in use for blog/web/one" in warning
    assert host_network_warnings(deployment(hub), {}) == ()


def test_a_service_of_another_deployment_that_is_not_open_is_worth_a_warning() -> None:
    hosts = (ExtraHost(name="pg", ip="db", deployment="infra"),)
    shop = deployment(msgspec.structs.replace(service("web", None), extra_hosts=hosts))
    for for_cluster, count in ((False, 1), (True, 0)):
        endpoint = msgspec.structs.replace(public(), expose="internal", for_cluster=for_cluster)
        infra = deployment(service("db", None, endpoint), name="infra")
        assert len(extra_host_warnings(shop, {"infra": infra})) == count


def test_no_deployment_adds_hosts_beyond_the_clusters_limit() -> None:
    def site(name: str, count: int) -> Deployment:
        hosts = tuple(f"{name}{number}.example" for number in range(count))
        return deployment(service("web", None, public(hosts=hosts)), name=name)

    others = [site("bank", 5000), site("wiki", 4998)]
    record = plan_admission(site("shop", 2), ExistingRecords(others=others), NOW, CONFIG).record
    with pytest.raises(ConflictError, match="would have 10001; at most 10000"):
        plan_admission(site("shop", 3), ExistingRecords(record=record, others=others), NOW, CONFIG)
    full = ExistingRecords(record=record, others=[*others, site("blog", 9)])  # from before the limit
    assert plan_admission(site("shop", 1), full, NOW, CONFIG).record is not None
