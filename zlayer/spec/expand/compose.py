"""The field `compose`: the file's `services` are merged over those that the command line has converted."""

import msgspec

from zlayer.config import SpecLimits
from zlayer.spec.document import Mapping, Node, Scalar, Sequence, load
from zlayer.spec.expand.environments import merge_services
from zlayer.spec.expand.nodes import child, items_of, key_index, maps_of, text_of, with_entries
from zlayer.spec.flow import quote_text
from zlayer.spec.mistakes import Path, Report, SpecInvalidError
from zlayer.spec.shapes import OneOrMany, ParsedScalar, Schema, Shape
from zlayer.spec.tables import Draft, Field, Table

KEY = "compose"
_MOUNT_KEYS = ("volumes", "files")


class Compose(msgspec.Struct, frozen=True, kw_only=True):
    """The value of `compose`. Only files have it."""

    files: tuple[str, ...]
    hosts: tuple[str, ...] = ()
    requires: tuple[str, ...] = ()


def _texts(one: str, example: str) -> Shape:
    fix = f"write e.g. `[{example}]`"
    return OneOrMany(ParsedScalar(one, fix, pattern=r".+"), f"{one}, or a list of them", fix)


class _ComposeTable(Table):
    """Accepts the files in the place of the map."""

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        whole = node if isinstance(node, Mapping) else with_entries(Mapping(node.index), {"files": node}, node.index)
        return super().read(whole, path, report, at)

    def schema(self) -> Schema:
        return {"anyOf": [self.field("files").shape.schema(), super().schema()]}


_COMPOSE = _ComposeTable(
    Compose,
    "Compose",
    "A compose project. `compose: [compose.yaml]` is short for `compose: {files: [compose.yaml]}`. Paths start at the "
    "folder of this file.",
    (
        Field(
            "files",
            _texts("the path of a compose file", "compose.yaml"),
            "The compose files; later ones change earlier ones.",
            required=True,
            example="[compose.yaml]",
        ),
        Field(
            "hosts",
            _texts("SERVICE=HOST or SERVICE:PORT=HOST", "web=www.example.com"),
            "The services to serve by HTTPS, as `zlayer ship --host` writes them. PORT is that in the container; it is "
            "needed unless the service has one port, or publishes a usual one of web servers.",
            default_text="none",
        ),
        Field(
            "requires",
            _texts("the path of a file", ".env"),
            "Files without which passwords would be empty. Nothing is deployed unless you have them, or the server "
            "[keeps their values](from-compose.md#shipping-as-a-team).",
            default_text="none",
        ),
    ),
)
COMPOSE_FIELD = Field(
    KEY,
    _COMPOSE,
    "Compose files, which the command line converts at each deploy ([from-compose.md](from-compose.md)). `services` "
    "are merged over theirs, as in `environments`; but an entry of `volumes` or `files` replaces only the mount at its "
    "target. `rtype: job` or `cron` converts a compose service as a job, whatever its `profiles` are. The HTTP API "
    "refuses this field.",
    default_text="none",
    is_short_form=True,
)


def read_compose(text: str, source: str) -> Compose | None:
    """Return the file's `compose`; None: it has none, or is no valid YAML. Raises SpecInvalidError."""
    report = Report(source, text)
    root = load(text, report, SpecLimits()) if KEY in text else None
    if not isinstance(root, Mapping) or (node := child(root, KEY)) is None or report.failed:
        return None
    draft = _COMPOSE.read(node, (KEY,), report, key_index(root, KEY))
    compose = draft.build() if isinstance(draft, Draft) and not report.failed else None
    if isinstance(compose, Compose) and compose.files:
        return compose
    if not report.failed:
        report.error(node.index, (KEY,), "found no file", "write e.g. `[compose.yaml]`")
    raise SpecInvalidError(report.errors())


def apply_compose(root: Mapping, converted: str, shape: Shape, report: Report) -> Mapping | None:
    """Return the file with the services of `converted`, a deployment file, in place of `compose`. Mistakes in these
    services are reported at that key. `shape`: that of `services`."""
    at = key_index(root, KEY)
    base = load(converted, Report("", converted), SpecLimits()) if converted else None
    if not isinstance(base, Mapping):
        report.error(at, (KEY,), "only the command line reads compose files", f"type: zlayer deploy {report.source}")
        return None
    _move(base, at)
    services, own = child(base, "services"), child(root, "services")
    merged = services if own is None else merge_services(services, _with_other_mounts(own, services), shape, report)
    whole = with_entries(base, {"services": merged}, at)
    whole.entries |= {key: entry for key, entry in root.entries.items() if key not in (KEY, "services")}
    whole.size, whole.chars = root.size + base.size, root.chars + base.chars
    return whole


def _with_other_mounts(own: Node, converted: Node | None) -> Node:
    """Return the file's `services` with the converted mounts at other targets. A list of mounts merges as in Compose's
    override files: a mount that is dropped unnoticed may be a configuration that protects the service."""
    services = maps_of(own)
    for name, service in services.items():
        written = [key for key in _MOUNT_KEYS if isinstance(child(service, key), Sequence)]
        targets = {_target_of(mount) for key in written for mount in items_of(service, key)}
        lists = {
            key: [*(one for one in items_of(converted, name, key) if _target_of(one) not in targets), *mounts]
            for key in _MOUNT_KEYS
            if (mounts := items_of(service, key)) or (targets and not child(service, key))
        }
        services[name] = with_entries(service, lists, service.index)
    return with_entries(own, services, own.index) if isinstance(own, Mapping) else own


def _target_of(mount: Node) -> str:
    return text_of(mount, "target").rstrip("/")


def write_node(node: Node, indent: str = "") -> str:
    """Return a node as YAML, in which numbers such as `0400` and `1.10` are as they were written."""
    if isinstance(node, Scalar):
        return quote_text(node.text) if node.kind == "str" else node.text or "null"
    if isinstance(node, Sequence):
        lines = [("-", item) for item in node.items]
    else:
        lines = [(f"{quote_text(key)}:", value) for key, (_, value) in node.entries.items()]
    texts = ((head, write_node(value, f"{indent}  ")) for head, value in lines)
    text = "".join(f"\n{indent}{head}{'' if value.startswith(chr(10)) else ' '}{value}" for head, value in texts)
    return text or ("[]" if isinstance(node, Sequence) else "{}")


def _move(node: Node, index: int) -> None:
    node.index = index
    inner = [part for entry in node.entries.values() for part in entry] if isinstance(node, Mapping) else []
    for one in node.items if isinstance(node, Sequence) else inner:
        _move(one, index)
