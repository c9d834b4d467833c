"""Finds the services whose containers have tried to reach the cloud's metadata service, and were refused."""

from collections.abc import Callable, Collection, Iterable

from zlayer.model.previews import PREVIEW
from zlayer.node.agent.network.dns import Attached


class MetadataAttempts:
    """The kernel remembers the links of refused packets for an hour. This remembers their services, since an app
    without its credentials often exits at once."""

    def __init__(self, list_refused_links: Callable[[], Collection[str]]) -> None:
        self._list_refused_links = list_refused_links
        self._owners: dict[str, tuple[str, bool]] = {}  # by link: DEPLOYMENT/SERVICE, and whether it is a preview's
        self.services: tuple[str, ...] = ()  # DEPLOYMENT/SERVICE, with the deployment in lower case

    def note(self, attached: Iterable[Attached]) -> None:
        """Remember the services of these containers."""
        for assignment, attachment in attached:
            name = f"{assignment.allocation.deployment.lower()}/{assignment.service.name}"
            self._owners[attachment.host_link] = name, assignment.environment == PREVIEW

    def refresh(self, attached: Iterable[Attached], *, is_allowed: bool) -> None:
        """Update `services`. `is_allowed`: the node's setting, which ends the problem except for previews."""
        links = self._list_refused_links()
        self._owners = {link: owner for link, owner in self._owners.items() if link in links}
        self.note(attached)
        owners = (self._owners[link] for link in links if link in self._owners)
        self.services = tuple(sorted({name for name, is_preview in owners if is_preview or not is_allowed}))
