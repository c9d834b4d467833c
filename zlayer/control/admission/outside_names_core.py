"""Finds what a deployment names outside itself: logins, certificates, services of others, parts of a node. Pure.

`OUTSIDE` and `INSIDE` together list every field of the spec, and a test fails for a field that is in neither. For a new
field that names anything which deployments share, add it to `OUTSIDE` and yield its names in `find_outside_names`.
"""

from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Literal, TypeAlias

import msgspec

from zlayer.model.deployment import DEFAULT_CAPABILITIES, Deployment, Endpoint, Service, env_source
from zlayer.model.edge.http_rules import ForwardAuth, OidcAuth
from zlayer.model.text_references import find_references
from zlayer.spec import parse_reference

Kind: TypeAlias = Literal[
    "image", "login", "certificate", "dns", "provider", "service", "variable", "node", "machine", "http3"
]

# Programs, time zones and public certificates of the machine: to read them gives nothing of another deployment
_SYSTEM_PATHS = frozenset({"/usr", "/usr/share/zoneinfo", "/etc/localtime", "/etc/timezone", "/etc/ssl/certs"})

# "app": caller_limits_core checks who may create an environment.
# "host": caller_limits_core compares hosts by the requests that they get, public ports, and their PROXY headers.
# "secret": secrets_core checks the secret's grants, for every caller.
OUTSIDE: Mapping[str, Kind | Literal["app", "host", "secret"]] = MappingProxyType(
    {
        "Deployment.base": "app",
        "Deployment.environment": "app",
        "Deployment.previews": "app",
        "Deployment.branch": "app",
        "Deployment.data_from": "app",
        "ImageSpec.name": "image",
        "ImageSpec.pull_secret": "login",
        "Service.env": "variable",  # and secrets
        "FileSpec.content": "variable",  # and secrets
        "FileSpec.secret": "secret",
        "BasicAuth.secret": "secret",
        "Endpoint.hosts": "host",
        "Endpoint.path": "host",
        "Endpoint.protocol": "host",
        "Endpoint.expose": "host",
        "Endpoint.listen": "host",
        "Endpoint.port": "host",
        "Endpoint.listen_address": "host",
        "Endpoint.tls": "host",
        "Endpoint.tls_options": "host",
        "Endpoint.redirect_https": "host",
        "Endpoint.proxy_protocol": "host",
        "Endpoint.tls_secret": "certificate",
        "Endpoint.dns": "dns",
        "Endpoint.http3": "http3",
        "OidcAuth.provider": "provider",
        "ForwardAuth.service": "service",
        "ForwardAuth.path": "service",
        "ForwardAuth.copied": "service",
        "Placement.mode": "node",
        "Placement.nodes": "machine",
        "Placement.node_selector": "machine",
        "Service.privileged": "machine",
        "Service.devices": "machine",
        "Capabilities.add": "machine",
        "Network.host": "machine",
        "Network.host_ports": "machine",
        "Resources.gpus": "machine",
        "Volume.host": "machine",
        "Volume.read_only": "machine",
        "Volume.per_replica": "machine",
    }
)

# By record, the fields that concern only their deployment. This includes fields that files cannot set, and:
# - `extra_hosts`, init steps and health checks: they use the container's network, which the firewall limits;
# - `Volume.image`: a deploy accepts only those of its own deployment;
# - `Replacement`: admission makes it, of the secrets that the entry names and the deployment's stored variables;
# - `BackupPolicy.to`: each deployment has its own repository at a target;
# - `Overlay.isolated` and `Network.join`: a deploy accepts only their defaults.
INSIDE: Mapping[str, str] = MappingProxyType(
    {
        "Deployment": "version name services generated variables reaches overridden",
        "Service": "name rtype image command user resources files network endpoints scale depends health init errors "
        "job schedule timezone concurrency catch_up update stop volumes placement labels logs hostname extra_hosts "
        "keep_files disposable "
        "ulimits shm_size_bytes sysctls init_process read_only capabilities backup standby filled follows copy_of "
        "live_passwords data_place restart like_docker no_new_privileges groups stdin granted "
        "borrowed restarts secrets variables replaced static",
        "Static": "folder include path fallback immutable former",
        "Replacement": "parts stored rotated",
        "Part": "text secret span is_unknown name sign is_set value word",
        "Reach": "inserted_in added secrets is_fixed",
        "FormerSite": "image digest path",
        "DataPlace": "engine folder by",
        "ImageSpec": "build pull_policy digest architectures",
        "BuildSpec": "context file target args secrets",
        "Command": "entrypoint args workdir",
        "Resources": "cpu_millicores memory_bytes pids cpu_weight reserve",
        "Reserve": "cpu_millicores memory_bytes",
        "FileSpec": "target mode",
        "Network": "overlays join share aliases internet closed_to",
        "Overlays": "service global_",
        "Overlay": "enabled encrypted isolated",
        "Join": "mode scope",
        "Endpoint": "name strip_prefix for_cluster lb hash_on upstream upstream_tls timeouts limits retries "
        "access_log access_log_sample trace_sample hidden sticky canonical_host redirects headers "
        "buffering load_shedding "
        "request_headers security_headers compress add_prefix respond robots allow deny auth cors error_pages cache",
        "Cache": "paths stale_s ignore_query",
        "CachedPath": "lifetime_s is_public",
        "Redirect": "to status",
        "BasicAuth": "open_paths version digests",
        "ForwardAuth": "open_paths sign_in endpoint",
        "OidcAuth": "users open_paths users_since gate_path session_keys",
        "Cors": "origins methods headers credentials max_age_s",
        "HashOn": "kind name",
        "UpstreamTlsOptions": "ca server_name",
        "Timeouts": "connect_s request_s idle_s is_idle_written",
        "EndpointLimits": "max_body_bytes max_head_bytes max_connections rate",
        "Rate": "requests per_s",
        "AdaptiveScale": "min max cooldown_s targets idle_s stop_after_s monitors",
        "Targets": "cpu_percent memory_percent rps concurrency",
        "Monitors": "agents paths",
        "FixedScale": "replicas",
        "Dependency": "service condition timeout_s on_timeout",
        "Health": "start_grace_s interval_s timeout_s retries check on_unhealthy first_request restarts_late "
        "image_check",
        "MachineGrant": "capabilities devices host_paths privileged host_ports host_network",
        "TcpCheck": "port",
        "HttpCheck": "url expect_status",
        "CommandCheck": "argv",
        "Init": "steps",
        "InitStep": "id action retry timeout_s on_failure",
        "WaitTcp": "host port",
        "WaitHttp": "url expect_status",
        "RunCommand": "argv",
        "ErrorPolicy": "on_init_failure on_panic",
        "OnInitFailure": "action",
        "OnPanic": "action max_restarts",
        "Job": "retries timeout_s parallelism keep on_deploy",
        "Update": "strategy max_parallel min_healthy_time_s healthy_deadline_s auto_rollback canary backup",
        "Canary": "weight_percent hold_s max_error_ratio max_p99_ratio min_requests",
        "Stop": "signal grace_s drain_s",
        "Volume": "name tmpfs target size_bytes mode owner backup source image digest subpath shared",
        "Placement": "strategy singleton max_per_node near",
        "LogLimits": "max_size_bytes max_files",
        "ExtraHost": "name ip deployment",
        "Ulimit": "soft hard",
        "Capabilities": "drop",
        "BackupPolicy": "schedule keep to method proof continuous",
        "ContinuousPolicy": "keep_s every_s",
        "BackupKeep": "daily weekly monthly",
        "ProofPolicy": "every query",
        "StandbyPolicy": "every_s synchronous",
    }
)


class OutsideName(msgspec.Struct, frozen=True):
    """Something outside the deployment that a service uses. Equal names give the same access."""

    kind: Kind
    name: str
    use: tuple[object, ...] = ()  # how and where the service uses the name, if that changes what it gets


def find_outside_names(spec: Deployment) -> Iterator[tuple[OutsideName, str]]:
    """Yield each name with its place in the file. Hosts and secrets are not included."""
    for service in spec.services.values():
        at = f"services.{service.name}"
        if service.image.pull_secret is not None:
            yield OutsideName("login", service.image.pull_secret), f"{at}.image.pull_secret"
        yield OutsideName("image", repository_of(service.image.name)), f"{at}.image"
        for place, variable in _find_variables(service):
            yield OutsideName("variable", variable), f"{at}.{place}"
        for endpoint in service.endpoints:
            for name, field in _find_in_endpoint(endpoint):
                yield name, f"{at}.endpoints.{endpoint.name}.{field}"
        # The same folder, port or device of another node is another one
        nodes = (frozenset(service.placement.nodes), frozenset(service.placement.node_selector.items()))
        if service.placement.mode != "shared":
            yield OutsideName("node", service.placement.mode, nodes), f"{at}.placement.mode"
        for text, field in _find_machine_parts(service):
            yield OutsideName("machine", text, nodes), f"{at}.{field}"


def repository_of(image: str) -> str:
    """Return the image's complete name without tag and digest."""
    return str(msgspec.structs.replace(parse_reference(image), tag=None, digest=None))


def _find_variables(service: Service) -> Iterator[tuple[str, str]]:
    """Yield place and name of each variable of the node."""
    sources = [(f"env.{name}", env_source(value)) for name, value in service.env.items()]
    sources += [(place, source) for place, text in service.filled_texts.items() for source in find_references(text)]
    return ((place, name) for place, (source, name) in sources if source == "node")


def _find_in_endpoint(endpoint: Endpoint) -> Iterator[tuple[OutsideName, str]]:
    if endpoint.tls_secret is not None:
        yield OutsideName("certificate", endpoint.tls_secret), "tls_secret"
    for host in endpoint.hosts if endpoint.dns == "auto" else ():
        yield OutsideName("dns", host), "dns"
    if endpoint.http3:  # a fault in the libraries would end the connections of all deployments
        yield OutsideName("http3", "HTTP/3", (endpoint.listen_address, endpoint.listen)), "http3"
    auth = endpoint.auth
    if isinstance(auth, OidcAuth):
        yield OutsideName("provider", auth.provider), "auth"
    elif isinstance(auth, ForwardAuth):
        yield OutsideName("service", auth.service, (auth.path, frozenset(auth.copied))), "auth"


def _find_machine_parts(service: Service) -> Iterator[tuple[str, str]]:
    """Yield a description and the field of everything that needs an `allow_…` setting of the node."""
    if service.privileged:
        yield "all privileges", "privileged"
    if service.network.host:
        yield "the network", "network.host"
    if service.resources.gpus:
        yield "graphics cards", "resources.gpus"
    for port in service.network.host_ports:
        yield f"port {port}", "network.host_ports"
    for capability in service.capabilities.add:
        if capability not in DEFAULT_CAPABILITIES:
            yield f"the capability {capability}", "capabilities.add"
    for device in service.devices:
        yield f"the device {device.path} ({'r' * device.read}{'w' * device.write}{'m' * device.mknod})", "devices"
    for volume in service.volumes:
        is_free = volume.host in _SYSTEM_PATHS and volume.read_only and not volume.per_replica
        if volume.host is not None and not is_free:
            # A subfolder is another name: a container may have made it a link to any folder
            folder = f"the {'subfolders of' if volume.per_replica else 'folder'} {volume.host}"
            yield folder, "volumes"
            if not volume.read_only:
                yield f"write access to {folder}", "volumes"
