"""Finds the IP versions over which visitors can reach this machine: those with a default route (proc_pid_net(5))."""

from pathlib import Path

_RTF_REJECT = 0x200


def read_routed_families() -> tuple[str, ...]:
    """Return nftables' names of the versions, the main one first. A machine without a default route has only `ip`."""
    has_ipv4 = any(route[1] == route[7] == "00000000" for route in _read_routes("route"))
    has_ipv6 = any(route[1] == "00" and not int(route[8], 16) & _RTF_REJECT for route in _read_routes("ipv6_route"))
    if not has_ipv6:
        return ("ip",)
    return ("ip", "ip6") if has_ipv4 else ("ip6",)


def _read_routes(name: str) -> list[list[str]]:
    try:
        return [line.split() for line in Path("/proc/net", name).read_text().splitlines()]
    except OSError:  # the kernel has no IPv6
        return []
