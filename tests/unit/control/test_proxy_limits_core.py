"""A deploy is refused if the proxies would have to leave out endpoints."""

import msgspec
import pytest

from zlayer.config import Config
from zlayer.control.admission.admission_core import ExistingRecords, plan_admission
from zlayer.control.admission.proxy_limits_core import MAX_PORTS_OF_NODE, MAX_PUBLIC_ENDPOINTS
from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment, Endpoint, ImageSpec, Service
from zlayer.model.records import DeploymentRecord
from zlayer.node.dataplane import layout


def with_ports(name: str, count: int) -> Deployment:
    endpoints = tuple(Endpoint(name=f"p{port}", protocol="tcp", port=port) for port in range(1, count + 1))
    return Deployment(name=name, services={"web": Service(name="web", image=ImageSpec(name="a"), endpoints=endpoints)})


def with_sites(name: str, count: int) -> Deployment:
    site = Endpoint(name="", protocol="http", port=80, expose="public")
    endpoints = tuple(msgspec.structs.replace(site, name=f"s{n}", path=f"/{name}/{n}") for n in range(count))
    return Deployment(name=name, services={"web": Service(name="web", image=ImageSpec(name="a"), endpoints=endpoints)})


def is_accepted(spec: Deployment, **existing: object) -> bool:
    return plan_admission(spec, ExistingRecords(**existing), 1.0, Config()).record is not None


def test_the_limits_are_those_of_the_data_plane() -> None:
    assert MAX_PORTS_OF_NODE == layout.SNAPSHOT_MAX_LISTENERS
    assert MAX_PUBLIC_ENDPOINTS == layout.COUNTERS_ENDPOINT_SLOTS


def test_ports_count_for_all_running_deployments_and_all_nodes() -> None:
    spec, others = with_ports("shop", 29), [with_ports("game", 1000)]
    with pytest.raises(
        ConflictError, match="too many ports in endpoints: with its 29, all deployments would have 1029"
    ):
        is_accepted(spec, others=others, with_replicas={"game"}, nodes=1)
    assert is_accepted(with_ports("shop", 28), others=others, with_replicas={"game"}, nodes=1)
    assert is_accepted(spec, others=others, with_replicas={"game"}, nodes=2)
    assert is_accepted(spec, others=others, nodes=1)


def test_a_deployment_that_is_too_large_already_can_be_changed_and_rolled_back() -> None:
    record = DeploymentRecord(spec=with_ports("shop", 1100), revision=2, created_at=0, updated_at=0)
    assert is_accepted(with_ports("shop", 1099), record=record, nodes=1)
    existing = ExistingRecords(record=record, nodes=1)
    assert plan_admission(with_ports("shop", 1101), existing, 1.0, Config(), rolled_back_from=2, restores=1).record


def test_further_nodes_serve_no_further_public_endpoints() -> None:
    with pytest.raises(ConflictError, match="too many public endpoints: with its 7, all deployments would have 4097"):
        is_accepted(with_sites("shop", 7), others=[with_sites("blogs", 4090)], nodes=3)
