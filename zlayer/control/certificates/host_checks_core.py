"""Decides when a check of a host's addresses ends the pause after a failed order. Pure.

A check never delays an order: behind NAT, a CDN or internal DNS, the server may see something other than the authority
does. A host that begins to reach the cluster is ordered at once. Any other change of its addresses ends the pause at
most once an hour. Both stay within the limits in refusals_core.py.
"""

from collections.abc import Collection, Mapping
from enum import IntEnum
from typing import Literal, TypeAlias

import msgspec

from zlayer.config import CertificateLimits
from zlayer.control.certificates.refusals_core import (
    HOUR_S,
    SLOW_PAUSE_S,
    has_many_refusals,
    is_within,
    may_order_early,
)
from zlayer.model.security.certificate_records import HostChange, HostCheck, HostRecord

# What a request to one address of a host has shown. no-route: the server cannot send it, as without IPv6.
Answer: TypeAlias = Literal["cluster", "other", "no-route"]


class Reach(IntEnum):
    """How certain it is that the authority reaches the cluster by the host's name."""

    ELSEWHERE = 0  # DNS returns no IP address for the host, or one that belongs to no node
    ADDRESSED = 1  # all addresses belong to nodes, but some do not answer; NAT can hide a node from itself
    ANSWERED = 2


def make_check(answers: Mapping[str, Answer], node_addresses: Collection[str]) -> HostCheck:
    """Return the check of a host. `answers`: by address, for all its addresses."""
    addresses = sorted(answers)
    unanswered = [address for address in addresses if answers[address] != "cluster"]
    foreign = [address for address in unanswered if address not in node_addresses]
    return HostCheck(
        addresses=tuple(addresses),
        foreign=tuple(foreign),
        silent=tuple(address for address in unanswered if address in node_addresses),
        untried=tuple(address for address in foreign if answers[address] == "no-route"),
    )


def reach_of(check: HostCheck) -> Reach:
    """Return what a check shows. Addresses that the server could not try do not count."""
    tried = set(check.addresses) - set(check.untried)
    if not tried or tried & set(check.foreign):
        return Reach.ELSEWHERE
    return Reach.ADDRESSED if check.silent else Reach.ANSWERED


def after_check(host: HostRecord, check: HostCheck, now: float, limits: CertificateLimits) -> HostRecord:
    """Return the host's record with a new check. A change that cannot end the pause yet is kept for a later check."""
    is_first_check = host.check is None and host.failures == 1
    host = msgspec.structs.replace(host, check=check, change=_find_change(host, check))
    if host.next_at <= now:
        return host
    if host.change == "reached" and _may_order_for_reach(host, now):
        ordered = msgspec.structs.replace(host, next_at=now, change="", reached_order_at=now)
        # A host that pointed here from the start has only failed one kind of challenge: the next order uses another.
        return ordered if is_first_check else _with_new_attempts(ordered, limits)
    if host.change == "moved" and _may_order_for_move(host, now):
        return msgspec.structs.replace(host, next_at=now, change="", moved_order_at=now)
    return host


def describe_check(host: str, check: HostCheck) -> str:
    """Return where a host points, for users."""
    if not check.addresses:
        return f"{host} has no address in DNS"
    text = f"{host} points to {', '.join(check.addresses)}"
    if check.foreign == check.addresses:
        return f"{text}, not to a node of this cluster"
    if check.foreign:
        return f"{text}; no node of this cluster has {', '.join(check.foreign)}"
    if check.silent:
        return f"{text}; the server's own request to the HTTP port of {', '.join(check.silent)} fails"
    return f"{text}, where this cluster answers the server's own request"


def _find_change(host: HostRecord, check: HostCheck) -> HostChange:
    """Return the change for which an early order is still owed."""
    reach = reach_of(check)
    earlier_reach = reach_of(host.check) if host.check is not None else Reach.ELSEWHERE
    if reach > earlier_reach or (host.change == "reached" and reach > Reach.ELSEWHERE):
        return "reached"
    has_moved = host.check is not None and host.check.addresses != check.addresses
    return "moved" if check.addresses and (has_moved or host.change == "moved") else ""


def _may_order_for_reach(host: HostRecord, now: float) -> bool:
    if has_many_refusals(host) and is_within(host.reached_order_at, SLOW_PAUSE_S, now):
        return False
    # Deploys may have used all failures of this hour but the last, which is kept for the first such order.
    is_first_in_hour = not is_within(host.reached_order_at, HOUR_S, now)
    return may_order_early(host, now, spare=0 if is_first_in_hour else 1)


def _may_order_for_move(host: HostRecord, now: float) -> bool:
    if has_many_refusals(host) or is_within(host.moved_order_at, HOUR_S, now):
        return False
    return may_order_early(host, now, spare=2)  # leaves a failure for the moment at which the host reaches the cluster


def _with_new_attempts(host: HostRecord, limits: CertificateLimits) -> HostRecord:
    """Return the record with short pauses after the next failures, because the authority may still have the former
    address in its cache. The kinds of challenges start with the first again, which also passes a CDN."""
    if host.short_pauses_s:
        return host
    return msgspec.structs.replace(host, short_pauses_s=limits.retry_reached_s, first_challenge_after=host.failures)
