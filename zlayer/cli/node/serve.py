"""`zlayer serve`: runs the node in this process. Other commands that need `zlayer.daemon` call functions of this
module."""

import asyncio
import gc
import ipaddress
import logging
import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from zlayer.base.ca_bundles import import_aiohttp
from zlayer.base.privileges import check_privileges
from zlayer.base.settings import PREFIX, Settings, SourcedValue
from zlayer.cli.deferred_imports import RARELY_USED, deferring
from zlayer.cli.lazy import SETTINGS
from zlayer.cli.settings.serve_options import OPTIONS
from zlayer.cli.settings.sources import sources_of_process, with_origin
from zlayer.config import Config
from zlayer.errors import ConfigError
from zlayer.model.cluster import Enrolment, MemberRecord
from zlayer.model.image import Upload

if TYPE_CHECKING:
    from zlayer.data import Restored, StateSource
    from zlayer.security.keys import SealingKey

log = logging.getLogger(__name__)

INSTANCE = re.compile(r"[a-z][a-z0-9-]{0,15}")


@click.command(context_settings={**SETTINGS, "auto_envvar_prefix": PREFIX}, params=list(OPTIONS.values()))
def serve(**options: Any) -> None:
    """Run this node in the foreground: API, controllers and agent. Starts the data plane, or finds the running one.

    SIGTERM stops it. Containers and the data plane keep running, and the next start finds them. Only when systemd shuts
    the machine down are containers stopped first, each as its `stop` says. Without systemd, send SIGPWR for that.

    Each option can also be a variable: ZLAYER_HTTP_PORT is --http-port. Separate several values by blanks. Or write it
    into /etc/zlayer/config.yaml, as `http_port: 8080`. A variable takes precedence over the file, an option over both.

    \b
    Examples:
      zlayer serve
      zlayer serve --data-dir /srv/zlayer --http-port 8080
      zlayer serve --address-range 172.29.0.0/16
      zlayer serve --acme-agree-terms --acme-contact ops@example.com
    """
    ctx = click.get_current_context()
    flags = {
        name: SourcedValue(value, OPTIONS[name].opts[0])
        for name, value in options.items()
        if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE
    }
    sources = sources_of_process(flags)

    def read_settings() -> Settings:
        return checked_settings(sources.read())

    settings = read_settings()
    check_privileges("zlayer serve")

    # grpc reads this variable at import. The node's children call exec at once, so they need no support for fork.
    os.environ.setdefault("GRPC_ENABLE_FORK_SUPPORT", "0")
    gc.disable()  # collecting during the imports takes a sixth of their time
    with deferring(*RARELY_USED):
        import_aiohttp()
        from zlayer.daemon.heap import limit_malloc_arenas
        from zlayer.daemon.lifecycle import serve as run_server
        from zlayer.observability import setup_logging

    gc.collect()  # frees 0.6 MB of garbage from the imports, which `freeze` would keep
    gc.freeze()
    gc.enable()

    os.umask(0o022)  # containers without root must read files of this process, even if root's umask is 077
    limit_malloc_arenas()  # before the first thread starts: a thread keeps the arena that it has
    setup_logging(settings.config.log_level, settings.config.log_format)
    for warning in settings.warnings:
        log.warning("possible mistake in the settings", extra={"why": warning})
    import uvloop

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(run_server(settings, read_settings))


def checked_settings(settings: Settings) -> Settings:
    """Return the settings if a node can start with them. Raises ConfigError with the option, variable or line that is
    wrong."""
    try:
        check_config(settings.config)
    except ConfigError as exc:
        raise with_origin(exc, settings.values) from exc
    return settings


def check_config(config: Config) -> None:
    """Raise ConfigError for values that would otherwise cause an unclear error after the start."""
    if not INSTANCE.fullmatch(config.instance):
        raise ConfigError(
            f"{config.instance!r} cannot be an instance's name",
            where="--instance",
            fix="use 1 to 16 lower-case letters, digits and -, beginning with a letter",
        )
    acme = config.acme
    if acme.directory and acme.staging:
        raise ConfigError("--acme-staging and --acme-directory exclude each other", fix="use only one of them")
    for name, url in (("--acme-directory", acme.directory), ("--acme-ask-url", acme.ask_url)):
        if url and not url.startswith(("https://", "http://" if name == "--acme-ask-url" else "https://")):
            raise ConfigError(f"{url!r} is not a usable URL", where=name, fix="write https://…")
    if config.advertise:
        from zlayer.daemon.addresses import advertised

        advertised(config)
    for text in config.trusted_proxies:
        try:
            ipaddress.ip_network(text)
        except ValueError as exc:
            raise ConfigError(
                f"{text!r} is not a network",
                where="--trusted-proxy",
                why=str(exc),
                fix="write an address with its prefix length, such as 10.0.0.0/8 or 2001:db8::7/128",
            ) from exc
    longest_socket = Path(config.run_dir) / "dataplane" / "control.sock"
    if len(str(longest_socket)) > 107:  # sun_path of unix(7), with its final NUL
        raise ConfigError(
            f"--run-dir {config.run_dir} is too long",
            why="a socket's path has at most 107 bytes",
            fix="use a shorter path",
        )


async def uninstall_node(config: Config, *, keep_data: bool) -> list[str]:
    """For `zlayer uninstall`: remove the node, and return a line about each removed part."""
    from zlayer.daemon.installation.uninstall import remove_node

    check_config(config)
    return await remove_node(config, keep_data=keep_data)


async def set_node_runtime(config: Config) -> str:
    """For `zlayer node set-runtime`: store the choice, and return the runtime with the reason."""
    from zlayer.daemon.installation.runtime_choice import set_runtime

    check_config(config)
    return await set_runtime(config)


async def restore_backup(
    config: Config,
    file: Path,
    keys: "Sequence[SealingKey]",
    *,
    source: "StateSource | None",
    is_rehearsal: bool,
) -> "Restored":
    """For `zlayer backup restore`: replace the node's state by that of the backup."""
    from zlayer.daemon.installation.restore import restore_node

    check_config(config)
    return await restore_node(config, file, keys, source=source, is_rehearsal=is_rehearsal)


async def restore_images(config: Config, source: "StateSource", key: "SealingKey") -> Mapping[Upload, str]:
    """For `zlayer backup restore --from`: store the target's uploaded images. Return why each one was not stored."""
    from zlayer.daemon.installation.restore import restore_images as restore

    return await restore(config, source, key)


async def join_node(
    config: Config, token: str, labels: Mapping[str, str], service: str, *, is_server: bool = False
) -> Enrolment:
    """For `zlayer join`: make this machine a node of the token's cluster."""
    from zlayer.daemon.cluster.join import join_cluster

    check_config(config)
    return await join_cluster(config, token, labels, service, is_server=is_server)


async def begin_node_cluster(config: Config) -> MemberRecord:
    """For `zlayer cluster init`: move this server's state into etcd."""
    from zlayer.daemon.cluster.cluster_init import begin_cluster

    check_config(config)
    return await begin_cluster(config)


async def force_node_leader(config: Config) -> MemberRecord:
    """For `zlayer cluster force-leader`: make this server the only member of its etcd cluster."""
    from zlayer.daemon.cluster.cluster_init import force_leader

    check_config(config)
    return await force_leader(config)
