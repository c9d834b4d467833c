"""`zlayer doctor`: checks whether this machine can run a node."""

import contextlib
import json
from collections.abc import Mapping
from ipaddress import ip_network
from pathlib import Path

import click
import msgspec

from zlayer.base.firewall_rules import RANGE4
from zlayer.base.host_routes import SUGGESTED4, SUGGESTED6, choose_free_range
from zlayer.base.paths import Paths
from zlayer.cli.doctor.disks import find_disks
from zlayer.cli.doctor.listeners import find_listener
from zlayer.cli.doctor.machine import (
    PUBLIC_PORTS,
    Finding,
    check_open_port,
    machine_findings,
    read_other_routes,
    recheck_ports,
)
from zlayer.cli.doctor.member_checks import member_findings
from zlayer.cli.doctor.mesh_checks import mesh_findings
from zlayer.cli.doctor.security_updates import update_findings
from zlayer.cli.output import Rows, format_table, names_of, output_option, print_for_programs
from zlayer.cli.settings.installed import installed_config
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.config import Config
from zlayer.errors import ConfigError, UnreachableError
from zlayer.model.api import NodeView
from zlayer.model.cluster import JOIN_PORT


@click.command()
@click.option(
    "--http-port",
    type=click.IntRange(1, 65535),
    envvar="ZLAYER_HTTP_PORT",
    help="The public port that must be free or used by zlayer. [the unit's, else 80]",
)
@click.option("--data-dir", envvar="ZLAYER_DATA_DIR", help="The node's data folder. [as in the unit]")
@output_option
def doctor(http_port: int | None, data_dir: str | None, output: str) -> int:
    """Check what a node needs of this machine, and show how to fix what is missing. Exits 1 when something is missing.

    \b
    Examples:
      zlayer doctor
      zlayer doctor -o json
    """
    settings, config = _check_settings(Path(data_dir) if data_dir else None)
    paths = Paths.of(config)
    checks = _read_checks(paths)
    findings = [
        *machine_findings(http_port or config.http_port, _address_ranges(paths, config), _oci_binary(paths)),
        settings,
        *_api_port_findings(config),
        find_disks(paths),
        *mesh_findings(paths),
        *member_findings(paths),
        *clock_findings(paths),
        *update_findings(),
    ]
    if checks is not None and PUBLIC_PORTS in checks:
        findings = [recheck_ports(checks[PUBLIC_PORTS]) if one.name == PUBLIC_PORTS else one for one in findings]
    if not print_for_programs(msgspec.json.encode(findings), output, lambda: names_of(findings)):
        click.echo(format_table(*_table(findings)), nl=False)
    return 0 if all(finding.is_good for finding in findings) else 1


def _api_port_findings(config: Config) -> list[Finding]:
    """Check the firewall for the port of `api_listen`, and for the port at which the node lets machines join."""
    host, _, port = config.api_listen.rpartition(":")
    ports = {int(port)} if port and not host.startswith(("127.", "[::1]", "localhost")) else set()
    if find_listener(JOIN_PORT, on_all_addresses=True) is not None:
        ports.add(JOIN_PORT)
    return [check_open_port(f"clients of port {number}", number) for number in sorted(ports)]


def _read_checks(paths: Paths) -> Mapping[str, str] | None:
    """Return the node's own checks; None when no node runs, or the caller may not open its socket."""
    client = ApiClient(str(paths.socket))
    try:
        return client.get("/api/v1/node", NodeView).checks
    except (ApiError, UnreachableError, OSError):
        return None
    finally:
        client.close()


def clock_findings(paths: Paths) -> list[Finding]:
    """Check that the node's clock agrees with the other servers'. Returns no result without the node's checks."""
    checks = _read_checks(paths)
    if checks is None:
        return []
    problem = checks.get("clock", "")
    text = problem or "agrees with those of the other servers"
    return [Finding("clock", not problem, text, "timedatectl set-ntp true" if problem else "")]


def _check_settings(data_dir: Path | None) -> tuple[Finding, Config]:
    """Check that the node's settings can be read, and return them; else the defaults."""
    try:
        return Finding("settings", True, "can be read"), installed_config(data_dir)
    except ConfigError as exc:
        where = f" ({exc.where})" if exc.where else ""
        defaults = Config() if data_dir is None else msgspec.structs.replace(Config(), data_dir=str(data_dir.resolve()))
        return Finding("settings", False, f"{exc.what}{where}", "zlayer config check says what to write"), defaults


def _address_ranges(paths: Paths, config: Config) -> tuple[str, str]:
    """Return the address ranges of containers and services: the cluster's, else those of the next start."""
    routes = read_other_routes()
    free4 = RANGE4 if config.service_range else choose_free_range(SUGGESTED4, routes)
    ranges = free4, choose_free_range(SUGGESTED6, routes)
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        chosen = json.loads(paths.address_ranges.read_bytes())
        ranges = str(chosen["address_range"]), str(chosen["ula_prefix"])
        if paths.enrolment.exists():
            return ranges
    return _network(config.address_range) or ranges[0], _network(config.ula_prefix) or ranges[1]


def _network(text: str) -> str:
    """Return the network in its normal form; empty when it is invalid, which `zlayer serve` reports."""
    try:
        return str(ip_network(text))
    except ValueError:
        return ""


def _oci_binary(paths: Paths) -> str:
    """Return the OCI runtime that the node has chosen; empty before its first start."""
    try:
        return str(json.loads(paths.runtime_choice.read_bytes())["oci_binary"])
    except (OSError, ValueError, KeyError, TypeError):
        return ""


def _table(findings: list[Finding]) -> Rows:
    rows = [(_verdict(finding), finding.name, finding.found, finding.fix or finding.advice) for finding in findings]
    return ("", "CHECK", "RESULT", "FIX"), rows


def _verdict(finding: Finding) -> str:
    return "PROBLEM" if not finding.is_good else "warning" if finding.advice else "ok"
