"""Chooses the services' names, and keeps the names working by which containers reached each other with compose."""

import re

from zlayer.convert.service_draft import ServiceDraft, deployment_name, project_name

_NAME = re.compile(r"(?=.{1,63}$)[A-Za-z0-9_-]+(?:\.[A-Za-z0-9_-]+)*")


def make_names_unique(drafts: list[ServiceDraft]) -> None:
    """Add a number to equal names: `my_app` and `my-app` would both be my-app."""
    names: set[str] = set()
    for draft in drafts:
        number, name = 1, draft.name
        while draft.name in names:
            number += 1
            draft.name = f"{name}-{number}"
        names.add(draft.name)
        if draft.name != draft.old_name:
            text = f"its name is {draft.name} now; the other services still reach it as {draft.old_name}"
            draft.add_remark(draft.compose, "", text)


def add_aliases(drafts: list[ServiceDraft]) -> None:
    """Keep the other names of each service: the old name, those of its container, and aliases in networks and links."""
    services = {draft.old_name: draft for draft in drafts if not draft.is_job}
    for draft in services.values():
        container = f"{project_name(draft.project.name)}-{draft.old_name}-1"
        known = (draft.name, f"{deployment_name(draft.project.name)}-{draft.name}-1", "localhost")
        names = dict.fromkeys(name.lower() for name in (*draft.aliases, container) if _NAME.fullmatch(name))
        if aliases := [name for name in names if name not in known]:
            draft.set_field("network.aliases", aliases, draft.compose)
    for draft in drafts:
        links = draft.get("links")
        for item in links.items if links else ():  # `db:database` is a name for this service alone
            name, _, alias = item.text.partition(":")
            if name in services and alias not in ("", services[name].name):
                draft.add_item("extra_hosts", f"{alias}:{services[name].name}", item)
