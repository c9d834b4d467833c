"""Each kind of deployment, built by the product's own function, has its role."""

from typing import get_args

import msgspec
import pytest

from zlayer.config import SpecLimits
from zlayer.data.backups.copies_core import restored_deployment, started_deployment
from zlayer.data.standby.standby_core import standby_deployment
from zlayer.model.storage.data import PROOF_LABEL, SEED_LABEL, TEMPORARY_LABEL
from zlayer.model.storage.roles import TREATMENTS, DeploymentRole, find_original, role_of, treatment_of
from zlayer.spec import parse

TEXT = "version: v1\ndeployment: shop\nservices: {db: {postgres: 17}}"
APP = parse(TEXT, source="shop.yaml", limits=SpecLimits()).require()
DB = APP.services["db"]
# The tests of upgrades, seeds and previews check the roles of their deployments
KINDS = {
    "app": (APP, "app"),
    "standby": (standby_deployment("copy", "shop/db", DB, nodes=(), secret="s", copy_args=()), "standby"),
    "restore --beside": (restored_deployment("shop-restored", DB, "word", source="shop"), "copy"),
    "restore in place": (restored_deployment("copy", DB, "word", source="shop", is_temporary=True), "temporary"),
    "load of a proof": (restored_deployment("copy", DB, "word", source="shop", proven_by="n1"), "temporary"),
    "start of a proof": (started_deployment("copy", DB, source="shop", proven_by="n1"), "temporary"),
}


@pytest.mark.parametrize("kind", KINDS)
def test_a_deployment_has_the_role_of_its_kind(kind: str) -> None:
    spec, role = KINDS[kind]
    assert (role_of(spec), find_original(spec.services["db"])) == (role, "" if role == "app" else "shop")


@pytest.mark.parametrize("label", [PROOF_LABEL, SEED_LABEL, TEMPORARY_LABEL])
def test_a_label_in_a_users_file_hides_no_app(label: str) -> None:
    labelled = msgspec.structs.replace(APP, services={"db": msgspec.structs.replace(DB, labels={label: "true"})})
    assert treatment_of(labelled).is_listed


def test_each_role_has_a_row() -> None:
    assert set(TREATMENTS) == set(get_args(DeploymentRole))
