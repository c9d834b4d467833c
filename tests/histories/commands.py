"""The commands that all histories of data and of recoveries type, each with its route. Pure."""

import re
from collections.abc import Mapping
from typing import NamedTuple

_DEPLOYMENT = "/api/v1/deployments/{name}"
_SERVICE = f"{_DEPLOYMENT}/services/{{service}}"
_VOLUME = "/api/v1/volumes/{name}/{volume}"
_WORDS = {  # what a word in capitals stands for
    "DEPLOYMENT": r"(?P<name>[a-z][\w-]*)",
    "SERVICE": r"(?P<name>[a-z][\w-]*)/(?P<service>\w+)",
    "SOURCE": r"(?P<source>[a-z][\w-]*/\w+)",
    "VOLUME": r"(?P<name>[a-z][\w-]*)/(?P<volume>\w+)",
    "NODE": r"(?P<node>node-\d+)",
    "VALUE": r"(?P<value>[\w:.+-]*\w)",
}


class Request(NamedTuple):
    """A request to the API. In `COMMANDS`, its texts name the words of the command in braces."""

    method: str
    path: str
    body: Mapping[str, object] = {}
    query: Mapping[str, object] = {}


COMMANDS = {
    "down DEPLOYMENT": Request("DELETE", _DEPLOYMENT),
    "rollout undo DEPLOYMENT": Request("POST", f"{_DEPLOYMENT}/undo", query={"accepts_losses": True}),
    "scale SERVICE VALUE": Request("POST", f"{_SERVICE}/scale", {"replicas": "{value}"}),
    "stop SERVICE": Request("POST", f"{_SERVICE}/scale", {"replicas": 0, "reason": "zlayer stop"}),
    "start SERVICE": Request("POST", f"{_SERVICE}/start"),
    "start SERVICE --yes": Request("POST", f"{_SERVICE}/start", query={"accepts_losses": True}),
    "restart SERVICE": Request("POST", f"{_SERVICE}/restart", query={"same_image": True}),
    "restart DEPLOYMENT": Request("POST", f"{_DEPLOYMENT}/restart", query={"same_image": True}),
    "maintenance on SERVICE": Request("PUT", f"{_SERVICE}/maintenance"),
    "maintenance off SERVICE": Request("DELETE", f"{_SERVICE}/maintenance"),
    "job run SERVICE": Request("POST", "/api/v1/jobs/{name}.{service}/trigger"),
    "backup create SERVICE": Request("POST", f"{_SERVICE}/backups"),
    "backup create SERVICE --target VALUE": Request("POST", f"{_SERVICE}/backups", {"target": "{value}"}),
    "backup rm SERVICE": Request("DELETE", f"{_SERVICE}/backups"),
    "backup target rm VALUE": Request("DELETE", "/api/v1/backup-targets/{value}"),
    "restore SERVICE": Request("POST", f"{_SERVICE}/restore", {"is_beside": False}),
    "restore SERVICE --at VALUE": Request("POST", f"{_SERVICE}/restore", {"is_beside": False, "at": "{value}"}),
    "restore SERVICE --from SOURCE --at VALUE": Request(
        "POST", f"{_SERVICE}/restore", {"is_beside": False, "source": "{source}", "backup": "{value}"}
    ),
    "restore SERVICE --undo": Request("POST", f"{_SERVICE}/restore/undo"),
    "volume move VOLUME NODE": Request("POST", f"{_VOLUME}/move", {"node": "{node}"}),
    "volume move VOLUME NODE --from-standby": Request(
        "POST", f"{_VOLUME}/move", {"node": "{node}", "from_standby": True}
    ),
    "volume move VOLUME NODE --former VALUE": Request(
        "POST", f"{_VOLUME}/move", {"node": "{node}", "former": "{value}"}
    ),
    "volume move --cancel VOLUME": Request("DELETE", f"{_VOLUME}/move"),
    "volume release VOLUME": Request("POST", "/api/v1/volumes/release", {"name": "{name}/{volume}"}),
    "volume rm VOLUME": Request("DELETE", _VOLUME),
    "node lost NODE": Request("POST", "/api/v1/nodes/{node}/lost"),
    "node rm NODE --force": Request("DELETE", "/api/v1/nodes/{node}", query={"force": True}),
    "node confirm --branch VALUE": Request("POST", "/api/v1/backup-branches/{value}/confirm"),
}
RESTORE_ALL = "restore --all"  # runs the command line's code, which sends several requests
DEPLOY_AGAIN = "deploy FILE"  # only real nodes know the file of a failed revision, and name it in their advice

# Advice that changes no service, or is typed on a machine that the operator cannot reach
_READING = re.compile(
    r"(may write|why|logs|status|events|doctor|serve|(node )?describe|(volume|node|backup) ls|node confirm(?! --)"
    r"|notify add)\b"
)


class UnknownAdviceError(AssertionError):
    """zlayer advises a command that no history can type."""


def _compile(command: str) -> re.Pattern[str]:
    return re.compile(" ".join(_WORDS.get(word, word) for word in command.split()) + r"(?![\w/-])")


_PATTERNS = {_compile(command): request for command, request in COMMANDS.items()}


def find_request(line: str) -> Request:
    """Return the request that `zlayer LINE` sends."""
    ((words, request),) = ((found, one) for pattern, one in _PATTERNS.items() if (found := pattern.fullmatch(line)))
    body = {name: one.format_map(words) if isinstance(one, str) else one for name, one in request.body.items()}
    return request._replace(path=request.path.format_map(words), body=body)


def list_advised(advice: str, service: str) -> list[str]:
    """Return the commands in a text about DEPLOYMENT/SERVICE that change something, in their order. Raises
    UnknownAdviceError if the first one is not in the table."""
    lines = []
    for rest in re.split(r"\bzlayer ", advice)[1:]:
        known = [found[0] for pattern in _PATTERNS if (found := pattern.match(rest))]
        if rest.startswith(RESTORE_ALL):
            lines.append(RESTORE_ALL)
        elif rest.startswith("deploy /"):
            lines.append(DEPLOY_AGAIN)
        elif known:
            lines.append(max(known, key=len))
        elif re.match(r"restore\b(?! --)", rest):  # a node's message does not know the service
            lines.append(f"restore {service}")
        elif not (lines or _READING.match(rest)):
            raise UnknownAdviceError(f"no history can follow the advice: zlayer {rest}")
    return lines
