"""Translates values of compose, Kubernetes and Nomad files to those of deployment files. Pure: plain data in and out.

Each function returns None for a value without an exact equivalent, because a wrong translation is worse than none.
"""

import re
from fractions import Fraction
from typing import cast

from zlayer.spec.scalars import ScalarError, parse_duration, show_duration, show_memory

WEB_PORTS = frozenset(  # ports on which containers usually serve http
    {
        80,
        1313,
        1880,
        2368,
        3000,
        4000,
        4200,
        5000,
        5173,
        5601,
        6006,
        7860,
        8000,
        8008,
        8025,
        8080,
        8081,
        8088,
        8090,
        8123,
        8501,
    }
    | {8888, 9000, 9090, 15672, 16686}
)

_SHELL = r"[|&;<>`]|\$\(|\$[A-Za-z_{]"  # shell syntax
_MEMORY = r"(?i)([0-9]+(?:\.[0-9]+)?) *([kmgt]?)i?b?"  # Docker's units are always powers of 1024
_FACTORS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}
_KI = 1 << 10
_PARTS_S = {
    "h": Fraction(3600),
    "m": Fraction(60),
    "s": Fraction(1),
    "ms": Fraction(1, 10**3),
    "us": Fraction(1, 10**6),
    "ns": Fraction(1, 10**9),
}
_DURATION = r"(?:[0-9]+(?:\.[0-9]+)?(?:h|ms|m|us|ns|s))+"
_PORT = r"(?:(?P<ip>\[[^]]*\]|[0-9]+\.[0-9.]+):)?(?:(?P<published>[0-9]+)?:)?(?P<port>[0-9]+)(?:/(?P<kind>tcp|udp))?"
_PORT_MAX = 65535
_CONDITIONS = {
    "service_started": "started",
    "service_healthy": "healthy",
    "service_completed_successfully": "completed",
}


def duration(value: object) -> str | None:
    """Translate durations such as `1.5s`, and numbers of seconds."""
    if isinstance(value, int | float) and not isinstance(value, bool) and value >= 0:
        return show_duration(float(value))
    if not isinstance(value, str):
        return None
    text = value.replace(" ", "")
    if text.isdigit():
        return show_duration(float(text))
    if re.fullmatch(_DURATION, text):
        parts = re.findall(r"([0-9.]+)([a-z]+)", text)
        return show_duration(float(sum(Fraction(number) * _PARTS_S[unit] for number, unit in parts)))
    try:
        return show_duration(parse_duration(text))
    except ScalarError:
        return None


def memory(value: object) -> str | None:
    """Translate sizes such as `512m` and `536870912`."""
    match = re.fullmatch(_MEMORY, str(value).strip())
    if match is None or isinstance(value, bool):
        return None
    size = int(Fraction(match[1]) * _FACTORS[match[2].lower()])
    if size <= 0:
        return None
    return show_memory(-(-size // _KI) * _KI)


def cores(value: object) -> int | float | None:
    """Translate numbers of cores: `0.5`, `"0.5"` and `500m`."""
    text = str(value)
    match = re.fullmatch(r"([0-9]{1,6}(?:\.[0-9]{1,9})?)(m?)", text)
    if match is None:
        return None
    millicores = round(Fraction(match[1]) * (1 if match[2] else 1000))
    if millicores <= 0:
        return None
    return millicores // 1000 if millicores % 1000 == 0 else millicores / 1000


def words(value: object) -> list[str] | None:
    """Translate a command line to a list of arguments, or to `sh -c` if it has shell syntax."""
    if isinstance(value, list):
        return [_text(one) for one in value] if all(isinstance(one, str | int | float) for one in value) else None
    if not isinstance(value, str) or not value.strip():
        return None
    import shlex  # imported here: few files need it

    try:
        found = shlex.split(value)
    except ValueError:
        return None
    bare = re.sub(r"'[^']*'|\"(?:[^\"\\]|\\.)*\"|\\.", "", value)
    return ["sh", "-c", value.strip()] if re.search(_SHELL, bare) else found


def args(value: object) -> object | None:
    """Translate compose's `command: sleep 5` and `command: [sleep, 5]`."""
    found = words(value)
    return {"args": found} if found else None


def image(value: object) -> object | None:
    """Translate `image: nginx:1.27`."""
    return {"name": value} if isinstance(value, str) else None


def build(value: object) -> object | None:
    """Translate compose's `build: .` and its map."""
    names = {"context": "context", "dockerfile": "file", "target": "target", "args": "args"}
    if not isinstance(value, dict):
        return value if isinstance(value, str) else None
    return {names[key]: one for key, one in value.items()} if value.keys() <= names.keys() else None


def network(value: object) -> object | None:
    """Translate `network_mode: host` and `service:NAME`."""
    if value == "host":
        return {"host": True}
    return {"share": value.partition(":")[2]} if isinstance(value, str) and value.startswith("service:") else None


def fixed(value: object) -> object | None:
    """Translate a number of replicas, or a name for one per node."""
    if value in ("per_node", "per-node", "global"):
        return {"mode": "per_node"}
    is_count = isinstance(value, int) and not isinstance(value, bool)
    return {"mode": "fixed", "replicas": value} if is_count else None


def health(value: object) -> object | None:
    """Translate compose's `healthcheck`, or a URL."""
    if isinstance(value, str) and value.startswith(("http://", "https://")):
        return {"check": {"type": "http", "url": value}}
    if not isinstance(value, dict) or value.get("disable"):
        return None
    names = {"interval": "interval", "timeout": "timeout", "start_period": "start_grace"}
    found: dict[str, object] = {new: duration(value[old]) for old, new in names.items() if old in value}
    if "retries" in value:
        found["retries"] = value["retries"]
    if "test" in value:
        found["check"] = check(value["test"])
    is_known = set(value) <= {*names, "retries", "test", "start_interval"}
    return found if found and is_known and None not in found.values() else None


def check(value: object) -> object | None:
    """Translate the `test` of a `healthcheck`: [CMD, …], [CMD-SHELL, text], or a text for a shell."""
    if isinstance(value, str) and value.strip():
        return {"type": "command", "command": value}
    if not isinstance(value, list) or len(value) < 2 or not all(isinstance(one, str | int | float) for one in value):
        return None
    if value[0] == "CMD":
        return {"type": "command", "command": [_text(one) for one in value[1:]]}
    if value[0] != "CMD-SHELL":
        return None
    # Docker passes further items to the shell, which ignores them unless the text uses $0 and $1
    more = [_text(one) for one in value[2:]]
    return {"type": "command", "command": ["/bin/sh", "-c", _text(value[1]), *more] if more else _text(value[1])}


def probe(value: object) -> object | None:
    """Translate Kubernetes' `livenessProbe` and `readinessProbe`."""
    if not isinstance(value, dict):
        return None
    times = {"periodSeconds": "interval", "timeoutSeconds": "timeout", "initialDelaySeconds": "start_grace"}
    found: dict[str, object] = {new: duration(value[old]) for old, new in times.items() if old in value}
    if "failureThreshold" in value:
        found["retries"] = value["failureThreshold"]
    kinds = {"httpGet": _http_get, "tcpSocket": _tcp_socket, "exec": _exec}
    for name, read in kinds.items():
        if name in value:
            found["check"] = read(value[name])
    is_known = set(value) <= {*times, *kinds, "failureThreshold"}
    return found if found and is_known and None not in found.values() else None


def endpoints(value: object) -> list[object] | None:
    """Translate a list of ports."""
    items = value if isinstance(value, list) else [value]
    found = [endpoint(one) for one in items]
    return found if found and None not in found else None


def public_endpoints(value: object) -> object | None:
    """Translate compose's `ports`, such as `8080:80`. Not ports without a published one: compose chooses that at
    random."""
    found = endpoints(value)
    return found if found and all(isinstance(one, dict) and "listen" in one for one in found) else None


def endpoint(value: object) -> object | None:
    """Translate one port: `8080:80`, `53:53/udp`, or one for containers only."""
    match = None if isinstance(value, bool) else re.fullmatch(_PORT, _text(value))
    if match is None or match["ip"] not in (None, "0.0.0.0") or not 0 < int(match["port"]) <= _PORT_MAX:  # noqa: S104
        return None
    port, kind = int(match["port"]), match["kind"] or "tcp"
    kind = "http" if kind == "tcp" and port in WEB_PORTS else kind
    found: dict[str, object] = {"name": f"{kind}-{port}", "protocol": kind, "port": port}
    if match["published"]:
        found |= {"expose": "public", "listen": int(match["published"])}
    return found


def inner_endpoints(value: object) -> object | None:
    """Translate compose's `expose`: ports for other containers."""
    found = endpoints(value)
    return found if found and all(isinstance(one, dict) and "listen" not in one for one in found) else None


def volume(value: object) -> object | None:
    """Translate `data:/srv/data:ro` and `/srv/data:/data`. Not relative paths: the node does not know the file's
    folder."""
    if isinstance(value, dict):
        return _long_volume(value)
    if not isinstance(value, str) or value.count(":") not in (1, 2):
        return None
    source, target, *mode = value.split(":")
    if not source or source[0] in ".~" or not target.startswith("/") or mode not in ([], ["ro"], ["rw"]):
        return None
    found: dict[str, object] = {"host" if source[0] == "/" else "name": source, "target": target}
    return found | ({"read_only": True} if mode == ["ro"] else {})


def tmpfs(value: object) -> object | None:
    """Translate compose's `tmpfs: /run`."""
    items = value if isinstance(value, list) else [value]
    if not items or not all(isinstance(one, str) and one.startswith("/") and ":" not in one for one in items):
        return None
    return [{"tmpfs": True, "target": one} for one in items]


def depends(value: object) -> object | None:
    """Translate compose's `depends_on`: a list, or a map with conditions."""
    if isinstance(value, list) and value and all(isinstance(one, str) for one in value):
        return [{"service": one, "condition": "started"} for one in value]
    if not isinstance(value, dict) or not value:
        return None
    found = []
    for name, options in value.items():
        word = options.get("condition", "service_started") if isinstance(options, dict) else None
        if word not in _CONDITIONS:
            return None
        found.append({"service": name, "condition": _CONDITIONS[cast(str, word)]})
    return found


def dependency(value: object) -> object | None:
    """Translate the name of a service."""
    is_name = isinstance(value, str) and re.fullmatch("[a-z0-9-]*[a-z][a-z0-9-]*", value)
    return {"service": value} if is_name else None


def pairs(value: object) -> dict[str, str] | None:
    """Translate `[a=b, c=d]` to a map."""
    if not isinstance(value, list) or not value:
        return None
    if not all(isinstance(one, str) and "=" in one for one in value):
        return None
    return dict(cast(str, one).split("=", 1) for one in value)


def pull_policy(value: object) -> object | None:
    """Translate compose's `pull_policy` and Kubernetes' `imagePullPolicy`."""
    known = {"always": "always", "never": "never", "missing": "if_not_present", "ifnotpresent": "if_not_present"}
    return known.get(str(value).lower().replace("_", ""))


def capabilities(value: object) -> object | None:
    """Translate a list of capabilities to add."""
    return {"add": value} if isinstance(value, list) and value else None


def listed(value: object) -> object | None:
    """Translate a text to a list; return a list unchanged."""
    return value if isinstance(value, list) else [value] if isinstance(value, str) else None


def _long_volume(value: dict[str, object]) -> object | None:
    kind, source, target = value.get("type", "volume"), value.get("source"), value.get("target")
    if not set(value) <= {"type", "source", "target", "read_only"} or not isinstance(target, str):
        return None
    found: dict[str, object] = {"target": target} | ({"read_only": True} if value.get("read_only") is True else {})
    if kind == "tmpfs" and source is None:
        return {"tmpfs": True, **found}
    if kind not in ("volume", "bind") or not isinstance(source, str) or source[:1] in (".", "~", ""):
        return None
    return {"host" if kind == "bind" else "name": source, **found}


def _http_get(value: object) -> object | None:
    if (
        not isinstance(value, dict)
        or not isinstance(value.get("port"), int)
        or not set(value) <= {"path", "port", "scheme"}
    ):
        return None
    scheme = str(value.get("scheme", "http")).lower()
    return {"type": "http", "url": f"{scheme}://localhost:{value['port']}{value.get('path', '/')}"}


def _tcp_socket(value: object) -> object | None:
    port = value.get("port") if isinstance(value, dict) else None
    return {"type": "tcp", "port": port} if isinstance(port, int) else None


def _exec(value: object) -> object | None:
    command = value.get("command") if isinstance(value, dict) else None
    return {"type": "command", "command": command} if isinstance(command, list) and command else None


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
