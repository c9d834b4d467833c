import pytest

from zlayer.control.secrets.secrets_core import specs_in_use, unused_versions, users_of, with_version, with_versions
from zlayer.errors import SecretRefusedError
from zlayer.model.allocation import Allocation
from zlayer.model.deployment import Deployment, FileSpec, ImageSpec, Service
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.model.security.secrets import SecretRecord


def service(name: str = "web", secrets: dict[str, int] | None = None, **more: object) -> Service:
    given: dict[str, object] = {"env": {"PASSWORD": "$S:db", "PLAIN": "$$S:none"}, **more}
    return Service(name=name, image=ImageSpec(name="web:1"), secrets=secrets or {}, **given)  # type: ignore[arg-type]


def deployment(*services: Service, name: str = "Shop") -> Deployment:
    return Deployment(name=name, services={one.name: one for one in services})


def secret(name: str = "db", version: int = 1, may_use: tuple[str, ...] = ("shop",), **more: object) -> SecretRecord:
    return SecretRecord(name=name, version=version, may_use=may_use, made_at=1.0, changed_at=1.0, **more)  # type: ignore[arg-type]


def test_a_deploy_uses_the_newest_versions_of_the_secrets_that_it_names() -> None:
    file = FileSpec(target="/key", secret="tls/key")
    spec = deployment(service(files=(file, FileSpec(target="/a", content="x"))), service("plain", env={}))
    found = with_versions(spec, {one.name: one for one in (secret(version=3), secret("tls/key", 2), secret("other"))})
    assert {name: one.secrets for name, one in found.services.items()} == {"web": {"db": 3, "tls/key": 2}, "plain": {}}


def test_all_problems_with_secrets_are_reported_together_with_their_fixes() -> None:
    file = FileSpec(target="/key", secret="key")
    with pytest.raises(SecretRefusedError) as caught:
        with_versions(deployment(service(files=(file,))), {"db": secret(may_use=("other",))})
    assert caught.value.fix == (
        "zlayer secret grant db Shop; zlayer secret set key --grant Shop"
        "  # with --random, `secret set` generates a value"
    )
    assert "services.web.env.PASSWORD" in caught.value.why


def advise(may_use: tuple[str, ...], branch: str = "fix") -> str:
    name = f"Shop-preview-{branch}" if branch else "Shop"
    spec = Deployment(name=name, base="Shop" if branch else "", branch=branch, services={"web": service()})
    with pytest.raises(SecretRefusedError) as caught:
        with_versions(spec, {"db": secret(may_use=may_use)})
    return caught.value.fix


@pytest.mark.parametrize("may_use", [("shop",), ("*",)])
def test_a_preview_is_not_advised_to_get_productions_secret(may_use: tuple[str, ...]) -> None:
    fix = advise(may_use)
    assert "zlayer secret grant" not in fix
    assert fix.index("${URL:SERVICE}") < fix.index(".env.preview") < fix.index("push a branch")


@pytest.mark.parametrize(("owner", "branch"), [("shop-staging", "fix"), ("shop-preview", "")])
def test_a_grant_that_shares_a_secret_with_previews_comes_last_and_with_its_risk(owner: str, branch: str) -> None:
    fix = advise((owner,), branch)
    assert fix.index("another secret") < fix.index("push a branch") < fix.index("zlayer secret grant db")


def test_a_standby_may_use_the_secrets_of_its_service() -> None:
    copy = deployment(service(env={"A": "$S:db"}, follows="Shop/web"), name="shop-web-standby")
    assert with_versions(copy, {"db": secret()}).services["web"].secrets == {"db": 1}
    with pytest.raises(SecretRefusedError, match="not granted"):
        with_versions(copy, {"db": secret(may_use=("other",))})


def test_a_binary_secret_can_only_be_used_in_files() -> None:
    file = FileSpec(target="/key", secret="db")
    binary = {"db": secret(is_text=False, may_use=("*",))}
    assert with_versions(deployment(service(env={}, files=(file,))), binary).services["web"].secrets == {"db": 1}
    with pytest.raises(SecretRefusedError, match="db is not text"):
        with_versions(deployment(service()), binary)


def test_a_new_version_replaces_older_ones() -> None:
    spec = deployment(service("a", {"db": 1, "x": 1}), service("b", {"x": 1}), service("c", {"db": 5}))
    assert [one.secrets for one in with_version(spec, "db", 2).services.values()] == [
        {"db": 2, "x": 1},
        {"x": 1},
        {"db": 5},
    ]
    assert with_version(spec, "db", 1) == spec


def test_a_secret_is_in_use_as_long_as_a_roll_back_may_need_it() -> None:
    old, new = deployment(service()), deployment(service(env={}))
    record = DeploymentRecord(spec=new, revision=2, created_at=1.0, updated_at=1.0)

    def users(*, is_good: bool) -> dict[str, tuple[str, ...]]:
        first = RevisionRecord(spec=old, revision=1, created_at=1.0, good=True)
        second = RevisionRecord(spec=new, revision=2, created_at=1.0, good=is_good)
        return users_of(specs_in_use([record], {"shop": {1: first, 2: second}}, ()))

    assert users(is_good=False) == {"db": ("Shop/web",)}
    assert users(is_good=True) == {}


@pytest.mark.parametrize(("unchanged", "users"), [("cache", {}), ("web", {"db": ("Shop/web",)})])
def test_a_replica_of_an_earlier_revision_uses_only_its_own_secrets(unchanged, users) -> None:
    specs = {1: deployment(service(), service("cache", env={})), 2: deployment(service("cache", env={}))}
    record = DeploymentRecord(spec=specs[2], revision=2, created_at=1.0, updated_at=1.0)
    kept = {number: RevisionRecord(spec=specs[number], revision=number, created_at=1.0, good=True) for number in specs}
    replica = Allocation(id="a", deployment="Shop", service=unchanged, replica=1, revision=1, workload="w")
    assert users_of(specs_in_use([record], {"shop": kept}, [replica])) == users


def test_versions_that_a_revision_names_are_kept() -> None:
    assert unused_versions("db", [1, 2, 3, 4, 5], [deployment(service("a", {"db": 1}))]) == (2,)
    assert unused_versions("db", [1, 2, 3], []) == ()
