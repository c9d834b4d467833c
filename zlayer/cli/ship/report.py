"""What `zlayer ship` prints about a revision: when it gets requests, whether its URLs answer, and these URLs."""

import time
from collections.abc import Callable, Collection, Iterator
from typing import TYPE_CHECKING

import click

from zlayer.base.units import format_rounded_duration
from zlayer.cli.app.certificate_warnings import certified_endpoints, wait_for_certificates, warn_of_certificates
from zlayer.cli.output import printable
from zlayer.cli.public_address import public_addresses
from zlayer.cli.ship.addresses.address_site import working_addresses
from zlayer.cli.ship.site_check import site_warnings
from zlayer.client.api_client import ApiClient
from zlayer.model.api import DeploymentDetails, DeploymentProgress

if TYPE_CHECKING:  # slow to import, and only a first ship needs it
    from zlayer.cli.ship.looks.first_look import FirstLook


def _describe_end(accepted: DeploymentDetails) -> str:
    """Return the sentence about a preview's sleep and expiry; nothing for other deployments."""
    if accepted.expires_at is None:
        return ""
    keep = format_rounded_duration(accepted.expires_at - accepted.updated_at)
    return f". It stops when idle, and is removed {keep} after its last change"


class ShipReport:
    """Implements `Report` of `zlayer deploy`."""

    def __init__(
        self,
        client: ApiClient,
        accepted: DeploymentDetails,
        started_at: float,
        without_page: Collection[str] = (),
        look: "FirstLook | None" = None,
    ) -> None:
        """`started_at`: when the revision was sent (monotonic). `without_page`: services whose URL is not requested.
        `look`: the checks of a first ship."""
        self._look = look
        self._client, self._accepted, self._started_at, self._took_s = client, accepted, started_at, 0.0
        self._revision = accepted.revision
        self._announced: set[str] = set()
        self._unchecked = set(without_page)  # and services that had a ready replica of an earlier revision

    def announce(self, state: DeploymentProgress) -> Iterator[str]:
        """Yield a line for each public service whose first new replica gets requests beside an old one."""
        for service in state.services:
            ready = {replica.revision for replica in service.instances if replica.is_ready}
            if min(ready, default=self._revision) >= self._revision:
                continue
            self._unchecked.add(service.name)
            addresses = public_addresses(service)
            if self._revision in ready and addresses and service.name not in self._announced:
                self._announced.add(service.name)
                yield f"live      {' '.join(addresses)}  revision {self._revision} gets requests"

    def watch_start(self, show: Callable[[DeploymentProgress], None]) -> None:
        """Check on which ports a new app listens."""
        if self._look is not None:
            self._look.watch_ports(self._accepted, show)

    def check(self, state: DeploymentProgress) -> None:
        """Wait for the certificates, and request the URLs of new sites."""
        self._took_s = time.monotonic() - self._started_at
        if self._look is not None:
            self._look.advice = ""  # the app was only slow
        wait_for_certificates(self._client, self._accepted.name)
        warn_of_certificates(self._client, self._accepted.name, is_awaited=True)
        new_sites = [service for service in state.services if service.name not in self._unchecked]
        for warning in site_warnings(self._client, new_sites) if self._accepted.is_changed else ():
            click.echo(f"warning: {printable(warning)}", err=True)

    def finish(self, state: DeploymentProgress) -> None:
        """Print the revision and its URLs, unless a new app has to be corrected first."""
        if self._look is not None:
            self._look.check_files()
        revision = f"{self._accepted.name} revision {self._revision}"
        text = (
            f"deployed  {revision}, ready in {self._took_s:.0f} s"
            if self._accepted.is_changed
            else f"unchanged {revision}"
        )
        click.echo(text + _describe_end(self._accepted), err=True)
        endpoints = (endpoint for service in state.services for endpoint in service.endpoints)
        if others := [url for endpoint in endpoints for url in endpoint.other_urls]:
            click.echo(f"also at   {' '.join(others)}", err=True)  # scripts read one URL for each endpoint
        certified = certified_endpoints(self._client)
        for service in state.services:
            for address in working_addresses(service, certified):
                click.echo(address)
