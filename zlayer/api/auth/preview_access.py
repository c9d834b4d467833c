"""Which previews a caller may deploy and remove.

A caller with `Principal.previews` is a reader. Routes with `opt={"previews": True}` admit it anyway, and limit it to
its previews with the functions here.
"""

from zlayer.control import Deployments
from zlayer.errors import NotFoundError
from zlayer.model.deployment import Deployment
from zlayer.model.previews import PREVIEW
from zlayer.security.access import Principal


def may_deploy_preview(principal: Principal, spec: Deployment) -> bool:
    """Return whether `spec` is a preview, and the caller has its branch, all previews of its app, or the app itself."""
    return bool(spec.branch) and _has_branch(principal, spec.base.lower(), spec.branch)


def may_name_preview(principal: Principal, name: str, deployments: Deployments) -> bool:
    """Return whether the name is that of one of the caller's previews, or is free for one. It is in lower case."""
    try:
        return may_deploy_preview(principal, deployments.record(name).spec)
    except NotFoundError:
        apps = {*principal.deployments, *(entry.partition("/")[0] for entry in principal.previews)}
        starts = ((app, f"{app}-{PREVIEW}-") for app in apps)
        return any(name.startswith(start) and _has_branch(principal, app, name[len(start) :]) for app, start in starts)


def _has_branch(principal: Principal, app: str, branch: str) -> bool:
    has_app = principal.may("deployer") and principal.sees(app)
    return has_app or app in principal.previews or f"{app}/{branch}" in principal.previews
