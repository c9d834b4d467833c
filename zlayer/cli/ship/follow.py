"""Follows a shipped revision until it is ready, and prints its URLs."""

import time
from collections.abc import Collection, Iterator

import click

from zlayer.base.units import format_rounded_duration
from zlayer.cli.app.certificate_warnings import certified_endpoints, wait_for_certificates, warn_of_certificates
from zlayer.cli.app.deploy import print_late_warnings, wait_for_revision
from zlayer.cli.app.dns_warnings import warn_of_dns_records
from zlayer.cli.app.progress import continues_after_interrupt
from zlayer.cli.output import printable
from zlayer.cli.public_address import public_addresses
from zlayer.cli.ship.address_site import working_addresses
from zlayer.cli.ship.site_check import site_warnings
from zlayer.client.api_client import ApiClient
from zlayer.client.deploy import wait_for_verdict
from zlayer.model.api import DeploymentDetails, DeploymentProgress


def follow(
    client: ApiClient, accepted: DeploymentDetails, started_at: float, without_page: Collection[str] = ()
) -> None:
    """Wait until the revision is ready, then print its URLs. `started_at`: when it was sent (monotonic).

    `without_page`: services whose URL is not requested. Raises DeployFailedError, TimedOutError.
    """
    name, handover = accepted.name, _Handover(accepted)
    with continues_after_interrupt(name, f"zlayer status {name}"):
        state = wait_for_revision(
            client, name, accepted.revision, timeout_s=None, is_erased=True, announce=handover.announce
        )
    took_s = time.monotonic() - started_at
    revision = f"{name} revision {accepted.revision}"
    changed = f"deployed  {revision}, ready in {took_s:.0f} s" if accepted.is_changed else f"unchanged {revision}"
    click.echo(changed + _describe_end(accepted), err=True)
    wait_for_certificates(client, name)
    certified = certified_endpoints(client)
    for service in state.services:
        for address in working_addresses(service, certified):
            click.echo(address)
    warn_of_certificates(client, name, is_awaited=True)
    if accepted.is_changed:
        print_late_warnings(client, accepted)
        skipped = {*handover.served_before, *without_page}
        new_sites = [service for service in state.services if service.name not in skipped]
        for warning in site_warnings(client, new_sites):
            click.echo(f"warning: {printable(warning)}", err=True)
    with continues_after_interrupt(name, f"zlayer status {name}"):
        warn_of_dns_records(client, state)
        wait_for_verdict(client, state)


def _describe_end(accepted: DeploymentDetails) -> str:
    """Return the sentence about a preview's sleep and expiry; nothing for other deployments."""
    if accepted.expires_at is None:
        return ""
    keep = format_rounded_duration(accepted.expires_at - accepted.updated_at)
    return f". It stops when idle, and is removed {keep} after its last change"


class _Handover:
    """Reports when a new replica gets requests beside an old one: the update itself ends only seconds later."""

    def __init__(self, accepted: DeploymentDetails) -> None:
        self._revision = accepted.revision
        self._announced: set[str] = set()
        self.served_before: set[str] = set()  # services that had a ready replica of an earlier revision

    def announce(self, state: DeploymentProgress) -> Iterator[str]:
        """Yield a line for each public service whose first new replica has become ready."""
        for service in state.services:
            ready = {replica.revision for replica in service.instances if replica.is_ready}
            if min(ready, default=self._revision) >= self._revision:
                continue
            self.served_before.add(service.name)
            addresses = public_addresses(service)
            if self._revision in ready and addresses and service.name not in self._announced:
                self._announced.add(service.name)
                yield f"live      {' '.join(addresses)}  revision {self._revision} gets requests"
