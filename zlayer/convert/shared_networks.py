"""Converts `network_mode: service:vpn`. As with Compose, the service with the network publishes the ports."""

import re
from collections.abc import Sequence

from zlayer.convert.compose_tree import Item
from zlayer.convert.service_draft import ServiceDraft

_SHARED = re.compile(r"(?:service|container):(.+)")


def share_networks(drafts: Sequence[ServiceDraft]) -> None:
    """Set `network.share`."""
    for draft in drafts:
        mode = draft.get("network_mode")
        match = _SHARED.fullmatch(mode.text) if mode is not None else None
        owner = next((one for one in drafts if match is not None and match[1] in one.aliases), None)
        if mode is None or match is None or owner is draft:
            continue
        if owner is None:
            _stop_without_network(draft, mode, match[1])
            continue
        draft.set_field("network.share", owner.name, mode)
        draft.fields.pop("scale", None)  # it comes from the other service
        owner.set_field("health.first_request", False, mode)  # the service that answers may wait for this one


def _stop_without_network(draft: ServiceDraft, mode: Item, other: str) -> None:
    """Let the service not start: the other container may be a VPN that hides its address."""
    text = f"it used the network of {other}, which is not in this project"
    if draft.is_job:
        draft.set_field("job.on_deploy", "register", mode)
        draft.add_remark(mode, "network_mode", f"{text}: `zlayer job run` starts it with an own network")
        return
    draft.set_field("scale", {"mode": "fixed", "replicas": 0}, mode)
    fix = "convert both compose files together, or raise `replicas` to start it with an own network"
    draft.add_remark(mode, "network_mode", f"{text}, so it does not start: {fix}")
