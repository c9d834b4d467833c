"""The role of a deployment, and what each role gets.

Besides users' apps and their previews, zlayer deploys standbys, restored copies, temporary servers and the jobs of
repositories. A loop over deployments asks `treatment_of`, so that it forgets none of them.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Literal

import msgspec

from zlayer.model.deployment import Deployment, Service
from zlayer.model.repos.records import is_job_name
from zlayer.model.storage.data import is_temporary

# copy: made by `zlayer restore --beside`. temporary: a restore test, a seed, or the server of a restore or upgrade.
# ship: the job of one deploy from a repository
DeploymentRole = Literal["app", "preview", "standby", "copy", "temporary", "ship"]


class Treatment(msgspec.Struct, frozen=True, kw_only=True):
    """What the deployments of one role get."""

    is_listed: bool = False  # by `status` and all lists; only these cause notifications
    # It outlasts the operation that has made it: its volumes, images and secrets are kept up, and a restored state
    # starts it only with its data
    is_lasting: bool = False
    is_backed_up: bool = False
    is_recovered: bool = False  # by `restore --all`
    is_assessed: bool = False  # `cluster status` says what the loss of a node does to it
    has_own_settings: bool = False  # stored variables, passwords and grants; else it has those of its original
    has_image_checks: bool = False  # for newer images


TREATMENTS: Mapping[DeploymentRole, Treatment] = MappingProxyType(
    {
        "app": Treatment(
            is_listed=True,
            is_lasting=True,
            is_backed_up=True,
            is_recovered=True,
            is_assessed=True,
            has_own_settings=True,
            has_image_checks=True,
        ),
        "preview": Treatment(is_listed=True, is_lasting=True, is_assessed=True, has_own_settings=True),
        "standby": Treatment(is_listed=True, is_lasting=True, has_image_checks=True),
        "copy": Treatment(is_listed=True, is_lasting=True, has_image_checks=True),
        "temporary": Treatment(),
        "ship": Treatment(),
    }
)


def role_of(spec: Deployment) -> DeploymentRole:
    """Return the role that the stored fields show. Before 0.7.0, the servers of restores and upgrades had no label, and
    count as copies."""
    if is_job_name(spec.name):
        return "ship"
    if is_temporary(spec):
        return "temporary"
    if any(service.copy_of for service in spec.services.values()):
        return "copy"
    if any(service.follows for service in spec.services.values()):
        return "standby"
    return "preview" if spec.branch else "app"


def treatment_of(spec: Deployment) -> Treatment:
    """Return what a deployment gets."""
    return TREATMENTS[role_of(spec)]


def find_original(service: Service) -> str:
    """Return the deployment from which zlayer has made a copy or standby; empty: a user has deployed the service."""
    return service.copy_of or service.follows.partition("/")[0]
