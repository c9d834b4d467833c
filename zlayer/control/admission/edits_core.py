"""Completes an edit of a revision's printed file with what that file lacks. Pure."""

from collections.abc import Mapping

import msgspec

from zlayer.model.deployment import Deployment
from zlayer.model.records import DEPLOYED, RevisionRecord


def inherit_settings(edited: Deployment, before: Deployment) -> Deployment:
    """Return the edited services in the deployment's environment, with its previews and generated secrets."""
    used = {name for service in edited.services.values() for name in service.secret_places}
    dropped = {name for service in before.services.values() for name in service.secret_places} - used
    generated = dict.fromkeys(name for name in (*before.generated, *edited.generated) if name not in dropped)
    previews = before.previews if before.base else edited.previews or before.previews
    return msgspec.structs.replace(before, services=edited.services, generated=tuple(generated), previews=previews)


def list_same_images(edited: Deployment, before: Deployment) -> dict[str, str]:
    """Return by service the digests of the images whose names were not edited. Their tags may have moved."""
    return {
        name: service.image.digest
        for name, service in before.services.items()
        if service.image.digest and name in edited.services and edited.services[name].image.name == service.image.name
    }


def find_note(revisions: Mapping[int, RevisionRecord], number: int) -> str:
    """Return the note of the deploy whose code a revision runs. Restarts and roll-backs have none."""
    while (revision := revisions.get(number)) is not None:
        if revision.note or revision.why == DEPLOYED:
            return revision.note
        number = revision.restores or number - 1
    return ""
