"""Describes standbys for `zlayer status` and `zlayer describe`."""

from collections.abc import Sequence

from zlayer.cli.output import format_age
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.storage.standbys import StandbyView


def read_standbys(client: ApiClient) -> Sequence[StandbyView]:
    """Return all standbys; none when an older server does not know them."""
    try:
        return client.get("/api/v1/standbys", list[StandbyView])
    except ApiError:
        return ()


def describe_takeovers(client: ApiClient, node: str) -> Sequence[str]:
    """Return the state of each standby whose service has its data on a node."""
    from zlayer.model.storage.volumes import VolumeView  # slow to import, and `zlayer status` does not need it

    standbys = read_standbys(client)
    volumes = client.get("/api/v1/volumes", list[VolumeView]) if standbys else ()
    services = {service for volume in volumes if volume.node == node for service in volume.services}
    return [f"{one.service}: {describe_standby(one)}" for one in standbys if one.service in services]


def describe_standby(standby: StandbyView) -> str:
    """Return the state of a standby, its node and delay, and what to do about a problem."""
    where = f" on {standby.node}" if standby.node else ""
    match standby.state:
        case "streaming":
            text = f"standby{where}, {_format_delay(standby.delay_s or 0.0)} behind"
            text += ", synchronous" if standby.is_synchronous else ""
            text += f", {standby.backlog_bytes >> 20} MiB to replay" if standby.backlog_bytes >> 20 else ""
        case "building" if standby.problem and not standby.node:
            text = f"standby waits for a node for {format_age(standby.since)}"
        case "building":
            text = f"standby{where} copies the database for {format_age(standby.since)}"
        case "interrupted" if standby.is_unchecked:
            text = f"standby{where} has not been checked for {format_age(standby.since)}"
        case "interrupted":
            text = f"standby{where} has received nothing for {format_age(standby.since)}"
        case "promoting" | "switching":
            text = f"standby{where} takes over"
        case "copied":
            text = f"copy{where}, {format_age(standby.since)} old"
        case "waiting":
            text = "no standby yet"
    text += f": {standby.problem}" if standby.problem else ""
    if standby.why_one_copy:
        text += "; commits have one copy" + (f": {standby.why_one_copy}" if standby.state == "streaming" else "")
    if standby.is_still_awaited:
        text += "; commits may still wait for it"
    return f"{text}. Try: {standby.fix}" if standby.fix else text


def _format_delay(seconds: float) -> str:
    return f"{seconds * 1000:.0f} ms" if seconds < 1 else f"{seconds:.0f} s"
