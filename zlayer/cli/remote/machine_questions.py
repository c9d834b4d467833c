"""What `zlayer machine add` asks at a terminal when it has started a cluster: terms, builds, messages and backups."""

import shutil
import sys
from collections.abc import Callable

import click
import msgspec

from zlayer.cli.confirm import is_script
from zlayer.cli.monitoring import notify
from zlayer.cli.output import printable
from zlayer.cli.remote.machine_setup import MachineSetup
from zlayer.cli.ship.build_core import PROGRAMS
from zlayer.cli.storage import backup_target
from zlayer.client.api_client import ApiClient
from zlayer.errors import ZlayerError
from zlayer.model.builds import LABEL, may_build

TERMS = "Certificates come from Let's Encrypt. Accept its terms (https://letsencrypt.org/repository/)?"
BUILDS = "This machine has no Docker. Let the server build images? Everyone who may deploy can then become root there."
MESSAGES = "Get a message when something fails, at an address such as ntfys://ntfy.sh/TOPIC or slack://…?"
BACKUPS = "Back up all data each night to (such as s3:https://HOST/BUCKET; empty: later)"


def ask_for_terms(setup: MachineSetup) -> None:
    """Ask once per cluster whether the user accepts the certificate authority's terms."""
    settings = setup.read_settings()
    if settings["acme_agree_terms"].origin or settings["acme_directory"].origin:
        return
    if not sys.stdin.isatty():
        click.echo("for HTTPS, accept the terms of Let's Encrypt: type this command again at a terminal", err=True)
        return
    is_accepted = click.confirm(TERMS, prompt_suffix=" ")
    setup.write_settings({"acme_agree_terms": is_accepted})
    setup.reload()
    if not is_accepted:
        click.echo(
            "sites get self-signed certificates until /etc/zlayer/config.yaml there has acme_agree_terms: true",
            err=True,
        )


def offer_builds(setup: MachineSetup, cluster: ApiClient) -> None:
    """Offer to make a new cluster's server a builder, if this machine cannot build."""
    if is_script() or any(map(shutil.which, PROGRAMS)) or cluster.deployments():
        return
    if not any(LABEL in node.labels for node in cluster.nodes()) and click.confirm(BUILDS, prompt_suffix=" "):
        setup.label({LABEL: "yes"})
        equip_builder(setup, {LABEL: "yes"})


def equip_builder(setup: MachineSetup, labels: dict[str, str]) -> None:
    """Install and check buildah if the node's labels make it a builder. A failure is a warning: the node runs services
    without buildah."""
    if may_build(labels):
        try:
            setup.install_buildah()
        except ZlayerError as exc:
            click.echo(f"warning: this node cannot build images: {printable(str(exc))}", err=True)


def offer_messages_and_backups(cluster: ApiClient) -> None:
    """Offer the targets that a cluster without deployments lacks. A script is not asked, even if it has a terminal as
    its input."""
    if is_script() or cluster.deployments():
        return
    context = click.get_current_context()
    context.find_root().obj["client"] = cluster  # `connect` returns it to the commands below

    def add_messages() -> None:
        if click.confirm(MESSAGES, prompt_suffix=" "):
            context.invoke(notify.add, name="alerts")

    def add_backups() -> None:
        if address := click.prompt(BACKUPS, default="", show_default=False).strip():
            context.invoke(backup_target.add, name="offsite", address=address, has_all=True)

    for path, ask in ((notify.PATH, add_messages), (backup_target.PATH, add_backups)):
        if not cluster.get(path, list[msgspec.Raw]):
            _repeat_until_accepted(ask)


def _repeat_until_accepted(ask: Callable[[], None]) -> None:
    """Ask again after a refused address. The user ends that by declining."""
    while True:
        try:
            ask()
        except (ZlayerError, click.ClickException) as exc:
            click.echo(f"not added: {printable(str(exc))}", err=True)
        else:
            return
