"""Converts the keys of one compose service to fields, or adds a remark if there is no equivalent."""

import re
from collections.abc import Callable, Iterator

from zlayer.convert.build import add_build
from zlayer.convert.compose_tree import Item
from zlayer.convert.environment import add_environment
from zlayer.convert.gpus import add_gpus
from zlayer.convert.mounts import Disk
from zlayer.convert.service_draft import ServiceDraft, project_name
from zlayer.errors import SpecError
from zlayer.model.deployment import DEFAULT_CAPABILITIES
from zlayer.spec import translate

_NUMBER = re.compile(r"-?[0-9]{1,18}")
_QUOTED = re.compile(r"""\\(.)|'([^']*)'|"((?:[^"\\]|\\.)*+)\"""", re.DOTALL)
_WORD = re.compile(r"""(?:[^ \t\r\n'"\\]|\\.|'[^']*'|"(?:[^"\\]|\\.)*+")++""", re.DOTALL)
_DOCKER_HEALTH: dict[str, object] = {"interval": "30s", "timeout": "30s"}  # Docker's defaults
_UNSET = frozenset({"0", "0s"})  # values for which Docker uses its defaults
_GIVEN_RUNTIMES = ("nvidia", "runc", "crun")
_GIVEN_SECURITY = re.compile(r"no-new-privileges|label")
_RESTARTS = {"unless-stopped": "always", "any": "always", "false": "no", "none": "no"}  # → `restart`


def _text(value: object) -> object | None:
    return str(value) if isinstance(value, str | int | float) and str(value) else None


def _host_name(value: object) -> object | None:
    """Return the host name. Docker also allows underscores."""
    return str(value).replace("_", "-").strip("-.") or None


def _whole(value: object) -> object | None:
    return int(str(value)) if str(value).isdigit() else None


def _cpu_weight(value: object) -> object | None:
    """Return the weight for Docker's `cpu_shares`: 1024 is 100."""
    return min(max(int(str(value)) * 100 // 1024, 1), 10_000) if str(value).isdigit() else None


def _flag(value: object) -> object | None:
    return value if isinstance(value, bool) else {"true": True, "false": False}.get(str(value).lower())


def _texts(value: object) -> object | None:
    if isinstance(value, dict):
        return {str(key): _shown(one) for key, one in value.items()}
    return None


def _shown(value: object) -> str:
    return "" if value is None else str(value).lower() if isinstance(value, bool) else str(value)


def _limits(value: object) -> object | None:
    """Return the limits: numbers, or maps with soft and hard."""
    found: dict[str, object] = {}
    for name, one in value.items() if isinstance(value, dict) else ():
        pair = {key: one.get(key) for key in ("soft", "hard")} if isinstance(one, dict) else {"both": one}
        if not all(_NUMBER.fullmatch(str(limit)) for limit in pair.values()):
            return None
        numbers = {key: int(str(limit)) for key, limit in pair.items()}
        found[str(name)] = numbers.get("both", numbers)
    return found or None


def split_command(value: object) -> list[str] | None:
    """Return the arguments of `command` or `entrypoint`, or None if the value is invalid.

    Compose splits a text at spaces outside of quotes, without a shell: `&`, `|` and `$` have no special meaning. Unlike
    in a shell, a backslash escapes every character inside double quotes, too.
    """
    if value is None or isinstance(value, dict):
        return None
    if isinstance(value, list):
        return None if any(isinstance(one, list | dict) for one in value) else [_argument(one) for one in value]
    text = _argument(value)
    if _WORD.sub("", text).strip():  # a quote is not closed
        return None
    return [_QUOTED.sub(_unquote, word) for word in _WORD.findall(text)]


def _unquote(match: re.Match[str]) -> str:
    return match[1] or match[2] or re.sub(r"(?s)\\(.)", r"\1", match[3] or "")


def _argument(value: object) -> str:
    return "" if value is None else str(value).lower() if isinstance(value, bool) else str(value)


_SIMPLE: dict[str, tuple[str, Callable[[object], object | None]]] = {
    "entrypoint": ("command.entrypoint", split_command),
    "command": ("command.args", split_command),
    "working_dir": ("command.workdir", _text),
    "user": ("user", _text),
    "hostname": ("hostname", _host_name),
    "cpus": ("resources.cpu", translate.cores),
    "mem_limit": ("resources.memory", translate.memory),
    "mem_reservation": ("resources.reserve.memory", translate.memory),
    "cpu_shares": ("resources.cpu_weight", _cpu_weight),
    "pids_limit": ("resources.pids", _whole),
    "stop_signal": ("stop.signal", _text),
    "stop_grace_period": ("stop.grace", translate.duration),
    "shm_size": ("shm_size", translate.memory),
    "read_only": ("read_only", _flag),
    "init": ("init_process", _flag),
    "sysctls": ("sysctls", _texts),
    "labels": ("labels", _texts),
    "annotations": ("labels", _texts),
    "ulimits": ("ulimits", _limits),
    "pull_policy": ("image.pull_policy", translate.pull_policy),
}

_HANDLED = frozenset(  # keys that other functions convert, or that need no remark
    {"image", "build", "environment", "env_file", "depends_on", "healthcheck", "restart", "deploy", "scale", "ports"}
    | {"expose", "volumes", "tmpfs", "configs", "secrets", "networks", "profiles", "extends", "container_name", "links"}
    | {"extra_hosts", "devices", "cap_add", "cap_drop", "privileged", "logging", "develop", "attach"}
    | {"gpus", "label_file", "external_links", "domainname", "tty", "stdin_open", "group_add", "dns"}
)

_DEPLOY_KEYS = frozenset({"replicas", "resources", "update_config", "restart_policy", "placement", "mode", "labels"})

_REASONS = {
    "network_mode": "the container has its own network, and reaches the internet",
    "platform": "the node pulls the image for its own platform",
    "volumes_from": "write the volumes in both services",
    "security_opt": (
        "the profiles of zlayer apply; a capability below cap_add also allows the system calls that need it"
    ),
    "pid": "to read the machine's processes, mount its /proc, and name it in the program's settings",
    "runtime": "containers run with the node's crun or runc",
    "cgroup": "each container has its own control group",
    "memswap_limit": "containers with a memory limit get no swap",
}


def add_fields(draft: ServiceDraft, disk: Disk) -> None:
    """Convert all keys except those for ports and volumes."""
    _add_image(draft, disk)
    _add_container(draft)
    for key, (place, read) in _SIMPLE.items():
        if (item := draft.get(key)) is not None:
            value = read(item.plain)
            if value is None:
                draft.add_remark(item, key, "left out: the value is invalid")
            else:
                draft.set_field(place, value, item)
    if draft.fields.get("command", {}).get("entrypoint"):
        draft.fields["command"].setdefault("args", [])  # compose also removes the image's CMD
    domain = draft.get("domainname")
    if domain is not None and "." not in draft.fields.get("hostname", "."):
        draft.set_field("hostname", f"{draft.fields['hostname']}.{domain.text}", domain)
    add_environment(draft, disk)
    _add_health(draft)
    _add_restart(draft)
    _add_deploy(draft)
    _add_rights(draft)
    add_gpus(draft)
    _add_hosts(draft)
    _add_logs(draft)
    for key, item in draft.compose.map.items():
        if unset := " ".join(dict.fromkeys(_unset(item))) if key != "environment" else "":
            draft.add_remark(item, key, f"{unset} has no value: it is missing in the text")
            if key in _SIMPLE and draft.project.direct is None:
                draft.gaps.append(f"services.{draft.name}.{_SIMPLE[key][0]}: {unset}")
        if (
            key not in _HANDLED
            and key not in _SIMPLE
            and not _is_given(key, item)
            and not key.startswith("x-")
            and item.plain not in (None, False, "", [])
        ):
            draft.add_remark(item, key, f"left out: {_REASONS.get(key, 'zlayer has no equivalent')}")


def _unset(item: Item) -> Iterator[str]:
    """Return the variables without a value inside an item."""
    return (name for one in item.walk() for name in one.unset)


def _is_given(key: str, item: Item) -> bool:
    """Return whether zlayer sets this option for every container, or another function converts it."""
    if key == "network_mode":
        return item.text in ("host", "bridge", "default", "none") or item.text.startswith(("service:", "container:"))
    if key == "security_opt":
        return all(_GIVEN_SECURITY.match(one.text) is not None for one in item.items)
    return key in ("userns_mode", "exclude_from_hc") or (key == "runtime" and item.text in _GIVEN_RUNTIMES)


def _add_image(draft: ServiceDraft, disk: Disk) -> None:
    image, build = draft.get("image"), draft.get("build")
    built = f"{project_name(draft.project.name)}-{draft.old_name}".lower()
    name = image.text if image is not None else built
    if image is not None and image.unset and name.endswith((":", "/")):
        why = f"{' '.join(image.unset)} has no value"
        fix = "set it in the shell or in .env, and try again"
        raise SpecError("a variable is required", where=f"{image.source}:{image.line}", why=why, fix=fix)
    draft.set_field("image", {"name": name}, image or build or draft.compose)
    add_build(draft, disk)


def _add_container(draft: ServiceDraft) -> None:
    draft.set_field("like_docker", True, draft.compose)
    for key, stdin in (("stdin_open", "open"), ("tty", "tty")):
        if (item := draft.get(key)) is not None and _flag(item.value):
            draft.set_field("stdin", stdin, item)
    if (groups := draft.get("group_add")) is not None and groups.items:
        draft.set_field("groups", [item.text for item in groups.items], groups)
    options = draft.get("security_opt")
    for item in options.items if options else ():
        if re.fullmatch("no-new-privileges(?:[:=](?:true|t|1))?", item.text, re.IGNORECASE):
            draft.set_field("no_new_privileges", True, item)


def _add_health(draft: ServiceDraft) -> None:
    """Without a test, the times apply to the image's check."""
    item = draft.get("healthcheck")
    if item is None:
        return
    test = item.map.get("test", Item(None))
    if item.map.get("disable", Item(False)).text == "true" or (test.items and test.items[0].text == "NONE"):
        draft.set_field("health.image_check", False, item)
        return
    parts = {key: one for key, one in item.map.items() if key not in ("start_interval", "disable")}
    known = {key: one.plain for key, one in parts.items() if one.text not in _UNSET and one.plain not in (None, [])}
    if str(known.get("retries", "")).isdigit():
        known["retries"] = int(str(known["retries"]))
    if health := translate.health((_DOCKER_HEALTH if "test" in known else {}) | known):
        draft.set_field("health", health, item)
    elif known:
        draft.add_remark(item, "healthcheck", "left out: its test is invalid")


def _add_restart(draft: ServiceDraft) -> None:
    """Without a policy, Docker restarts nothing. A server should restart what fails."""
    policy = draft.compose.map.get("deploy", Item({})).map.get("restart_policy", Item({})).map
    item = policy.get("condition") or draft.get("restart") or draft.compose
    mode, _, count = item.text.partition(":")
    count = policy["max_attempts"].text if "max_attempts" in policy else count
    if draft.is_job and mode == "on-failure":
        draft.set_field("job.retries", int(count) if count.isdigit() else 3, item)
    elif not draft.is_job and (restart := _RESTARTS.get(mode, mode or "on-failure")) != "always":
        draft.set_field("restart", restart, item)
        if count.isdecimal() and int(count) and draft.project.direct and draft.project.direct.limits_restarts:
            draft.set_field("errors.on_panic.max_restarts", int(count), item)


def _add_deploy(draft: ServiceDraft) -> None:
    deploy = draft.get("deploy")
    parts = deploy.map if deploy else {}
    replicas = parts.get("replicas", draft.get("scale") or Item(None))
    if replicas.text.isdigit() and not draft.is_job:
        draft.set_field("scale", {"mode": "fixed", "replicas": int(replicas.text)}, replicas)
    limits = parts.get("resources", Item({})).map.get("limits", Item({})).map
    for key, (place, read) in {
        "cpus": _SIMPLE["cpus"],
        "memory": _SIMPLE["mem_limit"],
        "pids": _SIMPLE["pids_limit"],
    }.items():
        if key in limits and (value := read(limits[key].plain)) is not None:
            draft.set_field(place, value, limits[key])
    update = parts.get("update_config", Item({})).map
    parallelism = update.get("parallelism", Item(None))
    if parallelism.text.isdigit() and int(parallelism.text) and not draft.is_job:
        draft.set_field("update.max_parallel", int(parallelism.text), parallelism)
    _add_placement(draft, parts.get("placement", Item({})).map)
    resources = parts.get("resources", Item({})).map
    if "reservations" in resources:
        reserved = resources["reservations"]
        for key, name, read in (("cpus", "cpu", _SIMPLE["cpus"][1]), ("memory", "memory", _SIMPLE["mem_limit"][1])):
            if key in reserved.map and (value := read(reserved.map[key].plain)) is not None:
                draft.set_field(f"resources.reserve.{name}", value, reserved)
    for key, item in parts.items():
        if key not in _DEPLOY_KEYS:
            draft.add_remark(item, f"deploy.{key}", "left out: zlayer has no equivalent")
    if parts.get("mode", Item(None)).text == "global" and not draft.is_job:
        draft.set_field("scale", {"mode": "per_node"}, parts["mode"])


def _add_placement(draft: ServiceDraft, placement: dict[str, Item]) -> None:
    most = placement.get("max_replicas_per_node", Item(None))
    if most.text.isdigit() and int(most.text):
        draft.set_field("placement.max_per_node", int(most.text), most)
    labels: dict[str, str] = {}
    for item in placement.get("constraints", Item([])).items:
        match = re.fullmatch(r"node\.(?:labels\.([\w.-]+)|hostname)\s*==\s*(\S+)", item.text)
        if match is None:
            text = f"{item.text} was left out: only the name and the labels of nodes can be required"
            draft.add_remark(item, "deploy.placement", text)
        elif match[1]:
            labels[match[1]] = match[2]
            draft.set_field("placement.node_selector", labels, item)
        else:
            draft.set_field("placement.nodes", [match[2]], item)


def _add_rights(draft: ServiceDraft) -> None:
    """Convert capabilities, devices and `privileged`, which the node's configuration must allow."""
    for key, field, setting in (("cap_add", "add", "allow_capability"), ("cap_drop", "drop", "")):
        item = draft.get(key)
        if item is not None and item.items:
            names = [one.text.upper().removeprefix("CAP_") for one in item.items]
            draft.set_field(f"capabilities.{field}", names, item)
            if setting and (further := [name for name in names if f"CAP_{name}" not in DEFAULT_CAPABILITIES]):
                draft.require_setting(setting, *further)
    devices = draft.get("devices")
    for item in devices.items if devices else ():
        path, _, rest = item.text.partition(":")
        path = path.rstrip("/")
        if rest.startswith("/") and rest.split(":")[0].rstrip("/") != path:
            draft.add_remark(item, "devices", f"{item.text} was left out: devices have the same path in the container")
            continue
        draft.add_item("devices", {"path": path}, item)
        draft.require_setting("allow_device", path)
    mode = draft.get("network_mode")
    if mode is not None and mode.text == "host":
        draft.set_field("network.host", True, mode)
        draft.require_setting("allow_host_network")
    privileged = draft.get("privileged")
    if privileged is not None and _flag(privileged.value):
        draft.set_field("privileged", True, privileged)
        draft.require_setting("allow_privileged")


def _add_hosts(draft: ServiceDraft) -> None:
    item = draft.get("extra_hosts")
    if item is None:
        return
    pairs = [(name, one.text, one) for name, one in item.map.items()]
    for one in item.items:
        name, _, address = one.text.replace("=", ":", 1).partition(":")
        pairs.append((name, address, one))
    for name, address, one in pairs:
        if address == "host-gateway":
            ports = _machine_ports(draft, name)
            if ports:
                draft.set_field("network.host_ports", ports, one)
                draft.require_setting("allow_host_port", *map(str, ports))
            else:
                text = f"{name} was left out: write the ports of the machine's programs into network.host_ports"
                draft.add_remark(one, "extra_hosts", text)
        else:
            draft.add_item("extra_hosts", f"{name}:{address.strip('[]')}", one)


def _machine_ports(draft: ServiceDraft, name: str) -> list[int]:
    """Return the ports at which the service's variables and command use programs of the machine."""
    command = draft.fields.get("command", {})
    texts = [*draft.fields.get("env", {}).values(), *command.get("args", ()), *command.get("entrypoint", ())]
    found = re.findall(rf"(?<![\w.-]){re.escape(name)}:(\d{{1,5}})(?!\d)", "\n".join(texts))
    is_known = name in ("host.docker.internal", "host.zlayer.internal")  # these names work in every container
    return sorted({int(port) for port in found}) if is_known else []


def _add_logs(draft: ServiceDraft) -> None:
    item = draft.get("logging")
    if item is None:
        return
    driver, options = item.map.get("driver", Item("json-file")).text, item.map.get("options", Item({})).map
    if driver not in ("json-file", "local", ""):
        draft.add_remark(
            item, "logging", f"the output is stored on the node instead of sent to {driver}; `zlayer logs` shows it"
        )
        return
    if "max-size" in options and (size := translate.memory(options["max-size"].plain)):
        draft.set_field("logs.max_size", size, item)
    if "max-file" in options and options["max-file"].text.isdigit():
        draft.set_field("logs.max_files", int(options["max-file"].text), item)
