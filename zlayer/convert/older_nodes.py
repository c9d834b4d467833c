"""Adapts a converted project to a cluster with nodes of an earlier release, which have no `like_docker`."""

from collections.abc import Sequence

from zlayer.convert.service_draft import ServiceDraft

_LOST = "a node has an earlier release: its name leads only to the ports in `ports` and `expose`, if there are any"


def remove_new_fields(drafts: Sequence[ServiceDraft]) -> None:
    """Remove or replace the fields that such nodes refuse. `network.internet` is a protection, and stays."""
    for draft in drafts:
        fields, network = draft.fields, draft.fields.get("network", {})
        if fields.pop("restart", "") == "no":
            draft.set_field("errors.on_panic.action", "shutdown", draft.compose)
        for name in ("like_docker", "no_new_privileges", "groups", "stdin"):
            fields.pop(name, None)
        fields.get("health", {}).pop("image_check", None)
        for volume in (volume for volume in fields.get("volumes", ()) if "tmpfs" in volume):
            volume.pop("mode", None)
            volume.pop("owner", None)
        if network.pop("closed_to", None):
            draft.add_remark(draft.compose, "networks", "a node has an earlier release: they are not separate")
        for alias in network.pop("aliases", ()):
            for other in (other for other in drafts if other is not draft):
                other.add_item("extra_hosts", f"{alias}:{draft.name}", draft.compose)
        if endpoints := fields.get("endpoints"):
            draft.add_remark(draft.compose, "", _LOST)
            public = {endpoint["port"] for endpoint in endpoints if "expose" in endpoint}
            fields["endpoints"] = [one for one in endpoints if "expose" in one or one["port"] not in public]
