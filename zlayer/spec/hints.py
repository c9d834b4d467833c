"""Keys of other deployment formats with their counterparts or a fix, by the map in which users write them."""

from zlayer.spec import translate
from zlayer.spec.unknown_keys import Counterpart, Hint

_GRACE = Counterpart("stop.grace", translate.duration)
_REPLICAS = Counterpart("scale", translate.fixed)
_ENTRYPOINT = Counterpart("command.entrypoint", translate.words)
_CPU = Counterpart("resources.cpu", translate.cores)
_MEMORY = Counterpart("resources.memory", translate.memory)
_PROBE = Counterpart("health", translate.probe)

DEPLOYMENT: dict[str, Hint] = {
    "name": Counterpart("deployment"),
    "apiVersion": Counterpart("version", lambda _: "v1"),
    "networks": "remove it: the services of a file reach each other by name",
    "volumes": "remove it: a volume is created when a service uses it",
    "secrets": "remove it: `zlayer secret set` stores secrets, and services refer to them by name",
    "configs": "write each file in files of the service that needs it",
    "kind": "remove it",
}

SERVICE: dict[str, Hint] = {
    "postgresql": Counterpart("postgres"),
    "release_command": Counterpart("release"),
    "preDeployCommand": Counterpart("release"),
    "replicas": _REPLICAS,
    "count": _REPLICAS,
    "instances": _REPLICAS,
    "ports": Counterpart(
        "endpoints", translate.public_endpoints, "write each port below endpoints, with name, protocol and port"
    ),
    "port": Counterpart("endpoints", translate.inner_endpoints),
    "host": "write it in one of the endpoints",
    "expose": Counterpart(
        "endpoints", translate.inner_endpoints, "write each port below endpoints, with name, protocol and port"
    ),
    "environment": "write env instead, a map of names and values",
    "envVars": "write env instead, a map of names and values",
    "variables": "write env instead, a map of names and values",
    "http_service": "write endpoints instead, with name, protocol, port and expose: public",
    "proxy": "write endpoints instead, with name, protocol, port, host and expose: public",
    "domains": "write them as host in one of the endpoints",
    "checks": "write health instead",
    "vm": "write resources instead, with cpu and memory",
    "env_file": "write the file's variables in env",
    "envFrom": "write the variables in env",
    "depends_on": Counterpart("depends", translate.depends),
    "healthcheck": Counterpart("health", translate.health),
    "livenessProbe": _PROBE,
    "readinessProbe": _PROBE,
    "restart": Counterpart(
        "errors.on_panic.action",
        translate.restart,
        "remove it: a process that exits is restarted, with a growing delay",
    ),
    "restartPolicy": "remove it: a process that exits is restarted, with a growing delay",
    "entrypoint": _ENTRYPOINT,
    "args": Counterpart("command.args", translate.words),
    "working_dir": Counterpart("command.workdir"),
    "workingDir": Counterpart("command.workdir"),
    "work_dir": Counterpart("command.workdir"),
    "cpu": _CPU,
    "cpus": _CPU,
    "memory": _MEMORY,
    "mem_limit": _MEMORY,
    "pids_limit": Counterpart("resources.pids"),
    "networks": "remove it: the services of a file reach each other by name",
    "network_mode": Counterpart("network", translate.network, "remove it: each container has its own network"),
    "hostNetwork": Counterpart("network.host"),
    "links": "remove it: the services of a file reach each other by name",
    "container_name": "remove it: replicas are named after their service",
    "build": Counterpart("image.build", translate.build, "write it below image; `zlayer spec explain image.build`"),
    "deploy": "write scale and resources instead",
    "type": Counterpart("rtype", lambda value: value if value in ("service", "job", "cron") else None),
    "cron": "write rtype: cron, and the expression in schedule",
    "secrets": "write each as $S:NAME in env, or in files",
    "configs": "write each in files",
    "tmpfs": Counterpart("volumes", translate.tmpfs),
    "mounts": "write volumes instead",
    "volumeMounts": "write volumes instead",
    "cap_add": Counterpart("capabilities.add", translate.listed),
    "cap_drop": Counterpart("capabilities.drop", translate.listed),
    "stop_grace_period": _GRACE,
    "terminationGracePeriodSeconds": _GRACE,
    "kill_timeout": _GRACE,
    "stop_signal": Counterpart("stop.signal"),
    "kill_signal": Counterpart("stop.signal"),
    "pull_policy": Counterpart("image.pull_policy", translate.pull_policy),
    "imagePullPolicy": Counterpart("image.pull_policy", translate.pull_policy),
    "nodeSelector": Counterpart("placement.node_selector"),
    "logging": "write logs instead, with max_size and max_files",
    "annotations": Counterpart("labels"),
    "hostAliases": "write extra_hosts instead, a list of name:ip",
    "profiles": "remove it, and write optional services in a separate file",
    "extends": "write all keys in this service",
}

IMAGE: dict[str, Hint] = {
    "tag": "write it in name, after a colon",
    "repository": Counterpart("name"),
    "pullPolicy": Counterpart("pull_policy", translate.pull_policy),
}

BUILD: dict[str, Hint] = {
    "dockerfile": Counterpart("file"),
    "path": Counterpart("context"),
    "folder": Counterpart("context"),
}

COMMAND: dict[str, Hint] = {
    "command": "write entrypoint and args",
    "cmd": Counterpart("args", translate.words),
    "working_dir": Counterpart("workdir"),
    "workingDir": Counterpart("workdir"),
}

RESOURCES: dict[str, Hint] = {
    "cpus": Counterpart("cpu", translate.cores),
    "mem": Counterpart("memory", translate.memory),
    "memory_max": Counterpart("memory", translate.memory),
    "limits": "write cpu and memory directly in resources: they are limits",
    "requests": "write reserve, with cpu and memory",
    "reservations": "write reserve, with cpu and memory",
}

VOLUME: dict[str, Hint] = {
    "mountPath": Counterpart("target"),
    "destination": Counterpart("target"),
    "container_path": Counterpart("target"),
    "path": Counterpart("target"),
    "claimName": Counterpart("name"),
    "hostPath": Counterpart("host"),
    "readOnly": Counterpart("read_only"),
    "readonly": Counterpart("read_only"),
    "type": "remove it: the keys name, host and tmpfs determine the type",
}

ENDPOINT: dict[str, Hint] = {
    "target": Counterpart("port"),
    "target_port": Counterpart("port"),
    "targetPort": Counterpart("port"),
    "container_port": Counterpart("port"),
    "containerPort": Counterpart("port"),
    "host_port": "write listen instead, with expose: public",
    "hostPort": "write listen instead, with expose: public",
    "published": "write listen instead, with expose: public",
    "hostname": Counterpart("host"),
    "hosts": Counterpart("host"),
    "public": Counterpart("expose", lambda value: "public" if value is True else None),
    "cluster": Counterpart("expose", lambda value: "cluster" if value is True else None),
    "hsts": "write it below tls_options",
    "client_ca": Counterpart("tls_options.client_ca"),
    "client_auth": "write it below tls_options",
    "min_version": Counterpart("tls_options.min_version"),
    "mtls": "write client_ca below tls_options",
}

HEALTH: dict[str, Hint] = {
    "path": "write check with type: http and the complete url",
    "url": "write check with type: http and the url",
    "test": Counterpart("check", translate.check),
    "start_period": Counterpart("start_grace", translate.duration),
    "initialDelaySeconds": Counterpart("start_grace", translate.duration),
    "periodSeconds": Counterpart("interval", translate.duration),
    "timeoutSeconds": Counterpart("timeout", translate.duration),
    "failureThreshold": Counterpart("retries"),
}

HTTP_CHECK: dict[str, Hint] = {
    "path": Counterpart("url", lambda _: None, "write the complete url, with its port"),
    "expected_status": Counterpart("expect_status"),
}
ADAPTIVE: dict[str, Hint] = {
    "target": Counterpart("targets"),
    "min_replicas": Counterpart("min"),
    "max_replicas": Counterpart("max"),
}
LOGS: dict[str, Hint] = {"max-size": Counterpart("max_size", translate.memory), "max-file": Counterpart("max_files")}
STOP: dict[str, Hint] = {"timeout": Counterpart("grace", translate.duration)}
