"""Admission, rollout, restart, scheduler and dispatch over a real SQLite store, with a fake node."""

import asyncio
import contextlib
import random
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.control.fake_nodes import CONFIG, NODE, Cluster, running, shop

from zlayer.config import StoreLimits
from zlayer.control import Admission
from zlayer.control.changes import StoredState
from zlayer.control.replicas.restart import RestartController
from zlayer.control.rollout.deployment_snapshot import DeploymentSnapshot
from zlayer.control.rollout.rollout import RolloutController
from zlayer.control.secrets.secret_rollout import SecretController
from zlayer.errors import (
    AddressesExhaustedError,
    ConflictError,
    InvalidError,
    NotFoundError,
    PreconditionFailedError,
    RecordUnreadableError,
    StoreUnavailableError,
    TooLargeError,
)
from zlayer.model.allocation import ExitRecord
from zlayer.model.deployment import (
    AdaptiveScale,
    Deployment,
    FixedScale,
    Health,
    ManualScale,
    Resources,
    Stop,
    TcpCheck,
    Update,
)
from zlayer.model.edge.routing import Backend
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.records import Decision, DeploymentRecord
from zlayer.model.security.secrets import SecretRecord
from zlayer.model.storage.data import PROOF_LABEL
from zlayer.store import WatchCache, decision_key


async def test_a_deploy_becomes_ready_and_routed(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        admitted = await cluster.admission.admit(shop())
        assert admitted.is_changed
        assert admitted.record.revision == 1
        await cluster.settled("shop")
        details = cluster.deployments.service("shop", "web")
        assert (details.replicas, details.desired_replicas) == (2, 2)
        assert [replica.name for replica in details.instances] == ["shop.web.1", "shop.web.2"]
        assert cluster.node.orders is not None
        listeners = {
            (listener.address, listener.port, listener.internal) for listener in cluster.node.orders.routing.listeners
        }
        assert listeners == {
            ("0.0.0.0", 80, False),
            ("::", 80, False),
            ("10.200.240.1", 80, True),
            ("10.200.240.1", 81, True),
            ("fd7a:6c61:7965:fff0::1", 80, True),
            ("fd7a:6c61:7965:fff0::1", 81, True),
        }
        kinds = {event.kind for event in await cluster.decisions.list("shop")}
        assert {"deployed", "rolling", "created", "placed", "rolled-out"} <= kinds


async def test_a_plan_is_computed_from_one_consistent_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    began, may_go_on, seen = threading.Event(), threading.Event(), list[int]()

    def preview(stored: StoredState, *_: object) -> None:
        began.set()
        assert may_go_on.wait(20)
        seen.append(len(stored.cache.snapshot(stored.tables.deployments)))

    monkeypatch.setattr("zlayer.control.admission.admission.preview_deploy", preview)
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        planning = asyncio.create_task(cluster.admission.preview(shop()))
        assert await asyncio.to_thread(began.wait, 20)
        await cluster.admission.admit(shop(name="other", host="other.test"))
        may_go_on.set()
        await planning
        assert (seen, len(cluster.cache.snapshot(cluster.tables.deployments))) == ([1], 2)


async def test_a_revision_shown_as_ready_can_be_rolled_back_to(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        assert [revision.good for revision in cluster.deployments.history("shop")] == [True]


async def test_an_unchanged_spec_writes_nothing(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        before = [view.allocation.id for view in cluster.deployments.allocations("shop")]
        again = await cluster.admission.admit(shop())
        assert not again.is_changed
        assert again.record.revision == 1
        await cluster.settled("shop")
        assert [view.allocation.id for view in cluster.deployments.allocations("shop")] == before


async def test_a_change_that_does_not_affect_containers_replaces_none(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        before = [view.allocation.id for view in cluster.deployments.allocations("shop")]
        await cluster.admission.admit(shop(stop=Stop(grace_s=2.0), labels={"team": "a"}))
        await cluster.settled("shop")
        assert cluster.deployments.get("shop").revision == 2
        assert [view.allocation.id for view in cluster.deployments.allocations("shop")] == before


async def test_an_image_update_keeps_the_number_of_routed_replicas(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=3)))
        await cluster.settled("shop")
        cluster.node.least_routed = 3
        await cluster.admission.admit(shop("web:2", FixedScale(replicas=3)))
        await cluster.settled("shop")
        assert cluster.node.least_routed == 3
        assert cluster.node.most_running <= 4
        live = [view for view in cluster.deployments.allocations("shop") if view.allocation.desired == "running"]
        assert [(allocation.allocation.replica, allocation.allocation.revision) for allocation in live] == [
            (1, 2),
            (2, 2),
            (3, 2),
        ]


async def test_open_requests_delay_the_end_of_a_drain(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=1)))
        await cluster.settled("shop")
        (old,) = cluster.deployments.allocations("shop")
        cluster.node.open_requests.add(old.allocation.id)
        await cluster.admission.admit(shop("web:2", FixedScale(replicas=1)))

        def is_draining() -> bool:
            views = {view.allocation.id: view for view in cluster.deployments.allocations("shop")}
            return views[old.allocation.id].allocation.draining_since is not None

        await cluster.until(is_draining)
        assert cluster.node.orders is not None
        await cluster.until(lambda: bool(_backends(cluster, draining=True)))
        assert [backend.allocation for backend in _backends(cluster, draining=True)] == [old.allocation.id] * 6
        views = {view.allocation.id: view for view in cluster.deployments.allocations("shop")}
        assert views[old.allocation.id].allocation.desired == "running"
        await cluster.node.finish_requests()
        await cluster.settled("shop")


async def test_a_broken_revision_is_rolled_back(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        cluster.node.least_routed = 2
        await cluster.admission.admit(shop("sick:2"))
        await cluster.settled("shop", "rolled-back")
        details = cluster.deployments.get("shop")
        assert details.revision == 3
        assert details.rolled_back_from == 2
        assert "shop.web.1 was not ready within 1.5 s" in details.message
        assert details.rolled_back_because == details.message
        assert cluster.node.least_routed == 2
        assert cluster.deployments.record("shop").spec.services["web"].image.name == "web:1"
        assert "rolled-back" in {event.kind for event in await cluster.decisions.list("shop")}
        kept = [view.allocation.id for view in cluster.deployments.allocations("shop") if view.allocation.revision == 1]
        assert (await cluster.admission.admit(shop())).is_changed  # deploying the earlier file is a change now
        await cluster.settled("shop")
        live = [view for view in cluster.deployments.allocations("shop") if view.allocation.desired == "running"]
        assert [allocation.allocation.id for allocation in live] == kept


async def test_a_roll_back_keeps_the_replica_count_set_by_an_operator(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        await cluster.admission.admit(shop("sick:2"))
        await cluster.admission.scale("shop", "web", 4)
        await cluster.settled("shop", "rolled-back")
        assert cluster.deployments.service("shop", "web").desired_replicas == 4
        # a count from the failed file is rolled back with it
        await cluster.admission.admit(shop("sick:2", FixedScale(replicas=3)))
        await cluster.settled("shop", "rolled-back")
        assert cluster.deployments.service("shop", "web").desired_replicas == 2


async def test_a_first_deploy_that_crashes_fails_with_its_reason_and_is_restarted(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop("crash:1", FixedScale(replicas=1)))
        await cluster.settled("shop", "failed")
        details = cluster.deployments.service("shop", "web")
        assert "exited with 3" in details.message
        await cluster.until(lambda: cluster.deployments.service("shop", "web").instances[0].restarts >= 3)
        await cluster.admission.admit(shop("web:2", FixedScale(replicas=1)))
        await cluster.settled("shop")


async def test_a_service_scales_up_down_and_to_zero(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        for wanted in (5, 1, 0, 2):
            await cluster.admission.scale("shop", "web", wanted)
            await cluster.settled("shop", "ready" if wanted else "stopped")
            live = [view.allocation for view in cluster.deployments.allocations("shop")]
            staying = [one.replica for one in live if one.desired == "running" and not one.is_leaving]
            assert sorted(staying) == list(range(1, wanted + 1))
        await cluster.admission.scale("shop", "web", 4)
        await cluster.admission.admit(shop())  # a deploy restores the fixed scale of the file
        await cluster.settled("shop")
        assert cluster.deployments.service("shop", "web").desired_replicas == 2


async def test_scale_obeys_the_limits_of_the_spec(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=AdaptiveScale(min=2, max=4)))
        for wanted in (1, 5, -1):
            with pytest.raises(InvalidError):
                await cluster.admission.scale("shop", "web", wanted)
        await cluster.admission.scale("shop", "web", 3)
        await cluster.admission.admit(shop("web:2", AdaptiveScale(min=2, max=4)))
        # a current count within the limits is kept
        assert cluster.deployments.service("shop", "web").desired_replicas == 3
        await cluster.admission.admit(shop("web:2", AdaptiveScale(min=1, max=2)))
        assert cluster.deployments.service("shop", "web").desired_replicas == 1
        await cluster.admission.admit(shop("web:2", ManualScale()))
        assert cluster.deployments.service("shop", "web").desired_replicas == 1
        with pytest.raises(NotFoundError):
            await cluster.admission.scale("shop", "nothing", 1)


async def test_a_container_of_a_job_run_is_no_replica(tmp_path: Path) -> None:
    """A container of a job run is not counted, routed to or restarted. Deleting the deployment removes its records."""
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=1)))
        await cluster.settled("shop")
        (replica,) = cluster.deployments.allocations("shop")
        ran = msgspec.structs.replace(replica.allocation, id=AllocationId("run"), run="1")
        await cluster.tables.allocations.put(ran.id, ran)
        await cluster.until(lambda: cluster.node.known.get(ran.id) is not None)
        ended = msgspec.structs.replace(cluster.node.known[ran.id], phase="stopped", exit=ExitRecord(code=0, at=1.0))
        cluster.node.known[ran.id] = ended
        await cluster.upstream.report_status([ended])
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        assert len(cluster.deployments.service("shop", "web").instances) == 2
        assert len({backend.allocation for backend in _backends(cluster, draining=False)}) == 2
        assert [view.allocation for view in cluster.deployments.allocations("shop", run="1")] == [ran]

        stopped = msgspec.structs.replace(ran, desired="stopped")
        await cluster.tables.allocations.put(ran.id, stopped)
        await cluster.admission.delete("shop")
        await cluster.until(lambda: not cluster.deployments.list())
        assert not (await cluster.tables.allocations.list()).items


async def test_delete_drains_and_leaves_only_what_was_allowed(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        kept = [view.allocation.id for view in cluster.deployments.allocations("shop")]
        cluster.node.open_requests.update(kept)
        await cluster.admission.delete("SHOP")
        with pytest.raises(ConflictError, match="is being deleted"):
            await cluster.admission.admit(shop())
        await cluster.until(lambda: len(_backends(cluster, draining=True)) == 12)
        assert cluster.deployments.get("shop").status == "deleting"
        await cluster.node.finish_requests()
        await cluster.until(lambda: not cluster.deployments.list())
        left = [item.key for item in (await cluster.store.range("")).items]
        assert {key.split("/")[0] for key in left} == {"admission", "decisions", "deleted", "nodes", "stats"}
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        assert not {view.allocation.id for view in cluster.deployments.allocations("shop")} & set(kept)


async def test_a_service_removed_from_the_file_is_stopped(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        both = shop()
        api = msgspec.structs.replace(both.services["web"], name="api", endpoints=(), scale=FixedScale(replicas=1))
        await cluster.admission.admit(msgspec.structs.replace(both, services={**both.services, "api": api}))
        await cluster.settled("shop")
        await cluster.admission.admit(both)
        await cluster.until(lambda: ("shop", "api") not in cluster.cache.snapshot(cluster.tables.vips))
        assert ("shop", "api") not in cluster.cache.snapshot(cluster.tables.scale)
        assert ("shop", "web") in cluster.cache.snapshot(cluster.tables.vips)
        await cluster.settled("shop")


async def late_cache(cluster: Cluster) -> WatchCache:
    """Return a second cache with the current state. It gets no updates outside of `catching_up`."""
    late = WatchCache(cluster.store, cluster.tables.watched, cluster.clock, CONFIG.store, CONFIG.loop)
    async with catching_up(late):
        await late.reached(cluster.cache.revision)
    return late


@contextlib.asynccontextmanager
async def catching_up(late: WatchCache) -> AsyncIterator[None]:
    following = asyncio.create_task(late.run())
    try:
        yield
    finally:
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)


async def test_a_replica_that_recovered_meanwhile_is_not_restarted(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=1), health=Health(on_unhealthy="restart")))
        await cluster.settled("shop")
        await cluster.kill_controllers()
        (view,) = cluster.deployments.allocations("shop")
        assert view.status is not None
        await cluster.upstream.report_status([msgspec.structs.replace(view.status, health="unhealthy")])
        late = await late_cache(cluster)
        await cluster.upstream.report_status([view.status])
        async with catching_up(late):
            await RestartController(cluster.store, cluster.tables, late, cluster.clock, cluster.config).run_once()
        assert cluster.deployments.allocations("shop")[0].allocation.attempt == 1


async def test_a_secrets_version_is_assigned_once_despite_a_stale_cache(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.kill_controllers()
        secrets = cluster.tables.secrets
        await secrets.put("db", SecretRecord(name="db", version=1, made_at=0.0, changed_at=0.0))
        await cluster.cache.reached(await cluster.store.revision())
        late = await late_cache(cluster)
        at_once = msgspec.structs.replace(CONFIG.rollout, resync_s=0.0)
        rolling = asyncio.create_task(SecretController(cluster.tables, late, cluster.admission, at_once).turn())
        async with cluster.store.watch(secrets.prefix, from_revision=late.revision + 1) as done:
            await anext(done)
        async with catching_up(late):
            await rolling
            found = late.find(secrets, "db").value
        assert found is not None
        assert found.rolled == found.version


async def test_a_restore_test_keeps_the_password_of_its_copy_of_the_data(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.kill_controllers()
        tables, uses = cluster.tables, {"env": {"PASSWORD": "$S:db"}, "secrets": {"db": 1}}
        proof = shop(name="shop-proof-1", endpoints=(), copy_of="shop", labels={PROOF_LABEL: "1"}, **uses)
        for spec in (shop(**uses), proof):
            record = DeploymentRecord(spec=spec, revision=1, created_at=0.0, updated_at=0.0)
            await tables.deployments.put(spec.key, record)
        secret = SecretRecord(name="db", version=2, rolled=1, made_at=0.0, changed_at=0.0, may_use=("shop",))
        await tables.secrets.put("db", secret)
        await cluster.cache.reached(await cluster.store.revision())
        at_once = msgspec.structs.replace(CONFIG.rollout, resync_s=0.0)
        await SecretController(tables, cluster.cache, cluster.admission, at_once).turn()
        specs = (cluster.deployments.record(name).spec for name in ("shop", "shop-proof-1"))
        assert [spec.services["web"].secrets["db"] for spec in specs] == [2, 1]


async def test_an_old_replica_is_checked_by_its_own_revision_during_a_rollout(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        one = FixedScale(replicas=1)
        await cluster.admission.admit(shop(scale=one))
        await cluster.settled("shop")
        await cluster.kill_controllers()
        await cluster.admission.admit(
            shop("web:2", one, health=Health(check=TcpCheck(port=80), on_unhealthy="restart"))
        )
        (view,) = cluster.deployments.allocations("shop")
        assert view.status is not None
        await cluster.upstream.report_status([msgspec.structs.replace(view.status, health="unhealthy")])
        await RestartController(cluster.store, cluster.tables, cluster.cache, cluster.clock, cluster.config).run_once()
        assert cluster.deployments.allocations("shop")[0].allocation.attempt == 1


async def test_a_service_that_returns_during_its_deletion_has_its_records(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.kill_controllers()
        both = shop()
        api = msgspec.structs.replace(both.services["web"], name="api", endpoints=())
        both = msgspec.structs.replace(both, services={**both.services, "api": api})
        await cluster.admission.admit(both)
        await cluster.admission.admit(shop())
        late = await late_cache(cluster)
        rollout = RolloutController(
            cluster.store, cluster.tables, cluster.cache, cluster.admission, cluster.clock, cluster.config
        )
        await rollout.run_once()
        assert ("shop", "api") not in cluster.cache.snapshot(cluster.tables.vips)
        admission = Admission(cluster.store, cluster.tables, late, cluster.clock, cluster.config)
        async with catching_up(late):
            await admission.admit(both)
        for table in (cluster.tables.vips, cluster.tables.scale):
            assert (await table.get("shop", "api")).value is not None


async def test_a_server_that_has_missed_a_deploy_does_not_call_the_earlier_file_unchanged(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.kill_controllers()
        await cluster.admission.admit(shop())
        late = await late_cache(cluster)
        await cluster.admission.admit(shop(env={"VERSION": "2"}))
        admission = Admission(cluster.store, cluster.tables, late, cluster.clock, cluster.config)
        async with catching_up(late):
            admitted = await admission.admit(shop())
        assert (admitted.is_changed, admitted.record.revision) == (True, 3)


async def test_load_reports_do_not_trigger_steps_of_idle_deployments(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path) as cluster:
        other = await cluster.join("n2")
        for name in ("shop", "blog"):
            await cluster.admission.admit(shop(name=name, host=f"{name}.example"))
            await cluster.settled(name)
        await cluster.kill_controllers()
        rollout = RolloutController(
            cluster.store, cluster.tables, cluster.cache, cluster.admission, cluster.clock, cluster.config
        )
        looked_at = []
        step = rollout._step_deployment

        async def note(picture: DeploymentSnapshot) -> list[float]:
            looked_at.append(picture.key)
            return await step(picture)

        monkeypatch.setattr(rollout, "_step_deployment", note)
        async with asyncio.timeout(20):  # until the node uses the latest routing and no deadline remains
            while await rollout.run_once() is not None or looked_at:
                looked_at.clear()
                await asyncio.sleep(0.01)
        for node in (cluster.node, other, cluster.node):
            before = cluster.cache.revision
            await node.finish_requests()  # changes only the node's report
            await cluster.until(lambda before=before: cluster.cache.revision > before)
            await rollout.run_once()
        assert looked_at == []
        await cluster.admission.admit(shop("web:2", name="blog", host="blog.example"))
        await rollout.run_once()
        assert looked_at == ["blog"]


async def test_conflicts_name_the_other_deployment(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(host="a.example"))
        with pytest.raises(ConflictError, match=r"already in use by shop\.web\.http"):
            await cluster.admission.admit(shop(host="a.example", name="other"))
        await cluster.admission.admit(shop(host="b.example", name="other"))
        with pytest.raises(ConflictError, match="named shop exists"):
            await cluster.admission.admit(shop(host="a.example", name="Shop"))
        with pytest.raises(PreconditionFailedError):
            await cluster.admission.admit(shop("web:2", host="a.example"), if_revision=7)
        assert cluster.cache.snapshot(cluster.tables.vips)["other", "web"].value.address4 == "10.200.240.2"
        await cluster.admission.admit(shop(host="c.example"), if_revision=1)
        await cluster.admission.admit(shop(host="a.example", name="other"))  # the preceding deploy freed this host


async def test_concurrent_deploys_get_distinct_addresses(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        specs = [
            shop(name=f"shop{number}", host=f"{number}.example", scale=FixedScale(replicas=0)) for number in range(20)
        ]
        await asyncio.gather(*(cluster.admission.admit(spec) for spec in specs))
        given = [record.value.address4 for record in cluster.cache.snapshot(cluster.tables.vips).values()]
        assert sorted(given) == sorted(f"10.200.240.{number}" for number in range(1, 21))


async def test_a_deployment_too_large_for_one_transaction_is_refused(tmp_path: Path) -> None:
    config = msgspec.structs.replace(CONFIG, store=StoreLimits(max_txn_operations=16))
    async with running(tmp_path, config) as cluster:
        web = shop().services["web"]
        services = {f"s{n}": msgspec.structs.replace(web, name=f"s{n}", endpoints=()) for n in range(20)}
        with pytest.raises(TooLargeError, match="too large for one transaction"):
            await cluster.admission.admit(Deployment(name="large", services=services))
        assert not cluster.deployments.list()


async def test_a_deployment_of_500_services_is_accepted(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        web = shop(scale=FixedScale(replicas=0)).services["web"]
        services = {f"s{n}": msgspec.structs.replace(web, name=f"s{n}", endpoints=()) for n in range(500)}
        await cluster.admission.admit(Deployment(name="large", services=services))
        assert len(cluster.deployments.get("large").services) == 500
        assert len(cluster.cache.snapshot(cluster.tables.vips)) == 500


async def test_replicas_beyond_one_transaction_are_written_in_several(tmp_path: Path) -> None:
    config = msgspec.structs.replace(CONFIG, store=StoreLimits(batch_operations=16))
    async with running(tmp_path, config) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=30)))
        await cluster.settled("shop")
        await cluster.admission.delete("shop")
        await cluster.until(lambda: not cluster.deployments.list())
        left = [item.key for item in (await cluster.store.range("")).items]
        assert {key.split("/")[0] for key in left} == {"admission", "decisions", "deleted", "nodes", "stats"}


async def test_more_replicas_than_addresses_are_refused_before_any_write(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        with pytest.raises(AddressesExhaustedError, match=r"500 replicas.*the nodes have 253 left.*add a node"):
            await cluster.admission.admit(shop(scale=FixedScale(replicas=500)))
        assert not cluster.deployments.list()
        await cluster.admission.admit(shop(scale=FixedScale(replicas=3)))
        with pytest.raises(AddressesExhaustedError, match="254 replicas"):
            await cluster.admission.scale("shop", "web", 254)
        other = shop(name="blog", host="blog.test", scale=FixedScale(replicas=251))
        with pytest.raises(AddressesExhaustedError, match="the nodes have 250 left"):
            await cluster.admission.admit(other)
        await cluster.join("n2")
        await cluster.admission.admit(other)


async def test_a_stale_or_unknown_status_is_dropped(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=1)))
        await cluster.settled("shop")
        (view,) = cluster.deployments.allocations("shop")
        assert view.status is not None
        stale = msgspec.structs.replace(view.status, phase="pulling")
        unknown = msgspec.structs.replace(view.status, id=AllocationId("0" * 12))
        foreign = msgspec.structs.replace(view.status, node=NodeId("n2"))
        await cluster.upstream.report_status([stale, unknown, foreign])
        assert (await cluster.tables.status.get(view.allocation.id)).value == view.status
        assert (await cluster.tables.status.get("0" * 12)).value is None


async def test_a_replica_whose_start_was_lost_in_a_power_cut_is_not_ready(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=1)))
        await cluster.settled("shop")
        (view,) = cluster.deployments.allocations("shop")

        async def is_ready_after(**fields) -> bool:
            await cluster.upstream.report_status([msgspec.structs.replace(view.status, **fields)])
            return (await cluster.tables.status.get(view.allocation.id)).value.is_ready

        assert await is_ready_after(boot="first")
        assert await is_ready_after(boot="first", phase="pulling"), "a delayed report"
        assert not await is_ready_after(boot="second", phase="pulling")
        assert await is_ready_after(boot="second")


async def test_ten_replicas_are_ordered_together(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=10)))
        await cluster.settled("shop")
        assert len(cluster.node.ordered_in) == 10
        assert len(set(cluster.node.ordered_in.values())) == 1


async def test_an_undecodable_record_changes_nothing_that_runs(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        assert cluster.node.orders is not None
        await cluster.store.put("allocations/feedfeedfeed", b"not a record")
        await cluster.store.delete("deployments/shop")
        result = await cluster.store.put("scale/shop/web", b"not a record")
        assert result
        await cluster.cache.reached(await cluster.store.revision())
        orders = cluster.upstream.orders(NODE)
        with pytest.raises(RecordUnreadableError):
            await anext(orders)
        rollout = RolloutController(
            cluster.store, cluster.tables, cluster.cache, cluster.admission, cluster.clock, cluster.config
        )
        with pytest.raises(RecordUnreadableError):
            await rollout.run_once()
        assert len(_backends(cluster, draining=False)) == 12
        assert len((await cluster.store.range("allocations/")).items) == 3


async def test_a_closed_store_yields_no_orders(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop())
        await cluster.settled("shop")
        changed = cluster.cache.changed()
        await cluster.store.close()
        while not cluster.cache.is_stale:
            assert await changed.wait(5.0)
        assert len(_backends(cluster, draining=False)) == 12
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.2):
                await anext(cluster.upstream.orders(NODE))
        with pytest.raises(StoreUnavailableError):
            await cluster.admission.admit(shop("web:2"))


@pytest.mark.parametrize("seed", range(6))
async def test_controllers_killed_at_random_reach_the_declared_state(tmp_path: Path, seed: int) -> None:
    draw = random.Random(seed)
    async with running(tmp_path) as cluster:
        replicas = 0
        for number in range(6):
            kind = draw.choice(["deploy", "scale", "deploy", "delete"]) if number else "deploy"
            with contextlib.suppress(ConflictError, NotFoundError):  # the deployment is being deleted
                await _act(cluster, kind, draw)
            for _ in range(draw.randint(1, 3)):
                await asyncio.sleep(draw.uniform(0.0, 0.06))  # a random moment for the kill
                await cluster.kill_controllers()
                cluster.start_controllers()
        if cluster.deployments.list() and cluster.deployments.get("shop").status == "deleting":
            await cluster.until(lambda: not cluster.deployments.list())
        replicas = draw.randint(1, 4)
        await cluster.admission.admit(shop("web:last", FixedScale(replicas=replicas)))
        await cluster.settled("shop")
        live = [
            view.allocation for view in cluster.deployments.allocations("shop") if view.allocation.desired == "running"
        ]
        assert [allocation.replica for allocation in live] == list(range(1, replicas + 1))
        statuses = {key[0] for key in cluster.cache.snapshot(cluster.tables.status)}
        assert statuses <= {view.allocation.id for view in cluster.deployments.allocations("shop")}


async def _act(cluster: Cluster, kind: str, draw: random.Random) -> None:
    if kind == "deploy":
        await cluster.admission.admit(shop(f"web:{draw.randint(1, 3)}", FixedScale(replicas=draw.randint(0, 4))))
    elif kind == "scale":
        await cluster.admission.scale("shop", "web", draw.randint(0, 5))
    else:
        await cluster.admission.delete("shop")


def _backends(cluster: Cluster, *, draining: bool) -> list[Backend]:
    if cluster.node.orders is None:
        return []
    return [
        backend
        for listener in cluster.node.orders.routing.listeners
        for route in listener.routes
        for backend in route.backends
        if backend.draining == draining
    ]


async def test_an_impossible_roll_back_leaves_the_rollout_failed(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(host="a.example"))
        await cluster.settled("shop")
        await cluster.admission.admit(shop("sick:2", host="b.example"))
        await cluster.admission.admit(shop(host="a.example", name="other"))  # takes the address of the good revision
        await cluster.settled("shop", "failed")
        assert cluster.deployments.get("shop").revision == 2
        live = [
            view.allocation for view in cluster.deployments.allocations("shop") if view.allocation.desired == "running"
        ]
        assert [allocation.revision for allocation in live].count(
            1
        ) == 2  # the replicas of the good revision keep running
        await cluster.settled("other")


async def test_a_replica_too_large_for_every_node_starts_with_smaller_limits(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop(scale=FixedScale(replicas=1)))
        await cluster.settled("shop")
        stays = Update(min_healthy_time_s=0.05, healthy_deadline_s=1.5, auto_rollback=False)
        for team in ("a", "b"):
            large = shop(resources=Resources(memory_bytes=2**40), update=stays, labels={"team": team})
            await cluster.admission.admit(large)
            await cluster.settled("shop", "failed")
            assert "shop.web.2 cannot start: no node" in cluster.deployments.get("shop").message
        await cluster.admission.admit(shop(resources=Resources(memory_bytes=2**20)))
        await cluster.settled("shop")
        assert (cluster.deployments.get("shop").revision, len(cluster.places("shop"))) == (4, 2)


async def test_repeating_a_failed_deploy_sets_a_new_deadline(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.admission.admit(shop("sick:1"))
        await cluster.settled("shop", "failed")
        again = await cluster.admission.admit(shop("sick:1"))
        assert not again.is_changed
        assert cluster.deployments.get("shop").status == "deploying"
        await cluster.settled("shop", "failed")


async def test_only_the_latest_events_are_kept(tmp_path: Path) -> None:
    config = msgspec.structs.replace(CONFIG, rollout=msgspec.structs.replace(CONFIG.rollout, keep_decisions=5))
    async with running(tmp_path, config) as cluster:
        now = cluster.clock.now()
        made = [
            Decision(at=now + number, kind="started", deployment="blog", service="web", message=str(number))
            for number in range(9)
        ]
        old = Decision(at=now - 8 * 86400, kind="started", deployment="blog", service="db")
        await cluster.decisions.append(*made, old)
        await cluster.decisions.append(made[8])  # an identical event is the same record
        assert len(await cluster.decisions.list("Blog")) == 10
        other = msgspec.structs.replace(made[7], deployment="shop", message="7 of the shop")
        await cluster.decisions.append(other)
        await cluster.store.put(f"decisions/blog/a/{0:017d}-0", b"none")  # records outside of the query are not decoded
        assert [event.message for event in await cluster.decisions.list(limit=3)] == ["7", "7 of the shop", "8"]
        await cluster.store.delete(f"decisions/blog/a/{0:017d}-0")
        await cluster.tables.decisions.delete(decision_key(other))
        assert [event.message for event in await cluster.decisions.list("blog", "web", limit=2)] == ["7", "8"]
        assert await cluster.decisions.trim() == 5
        assert [event.message for event in await cluster.decisions.list()] == ["4", "5", "6", "7", "8"]


async def test_the_services_of_a_deployment_do_not_wait_for_each_others_transactions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path) as cluster:
        await cluster.kill_controllers()
        web = msgspec.structs.replace(shop().services["web"], endpoints=())
        services = {f"s{number}": msgspec.structs.replace(web, name=f"s{number}") for number in range(40)}
        await cluster.admission.admit(Deployment(name="shop", services=services))
        write, open_writes, most = cluster.cache.write, [], 0

        async def counted(*arguments):
            nonlocal most
            open_writes.append(None)
            most = max(most, len(open_writes))
            try:
                return await write(*arguments)
            finally:
                open_writes.pop()

        monkeypatch.setattr(cluster.cache, "write", counted)
        await RolloutController(
            cluster.store, cluster.tables, cluster.cache, cluster.admission, cluster.clock, cluster.config
        ).run_once()
        assert (most, len(cluster.cache.snapshot(cluster.tables.allocations))) == (32, 80)
