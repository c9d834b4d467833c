"""Shapes of scalar values that several declarations use: durations, sizes, names, paths and others."""

import re
from typing import cast

from zlayer.errors import ReferenceInvalidError
from zlayer.model.deployment import SHELL, ExtraHost, HashOn, Rate, Ulimit
from zlayer.spec import scalars, translate
from zlayer.spec.cron import MINUTE_FIELDS, parse_cron
from zlayer.spec.document import Kind, Mapping, Node, Scalar, Sequence
from zlayer.spec.flow import format_example
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.reference import parse_reference
from zlayer.spec.scalars import ScalarError
from zlayer.spec.shapes import INVALID, Integer, ListOf, ParsedScalar, Quantity, Schema, Shape

# For fields that parse the source text, whatever type YAML gives it
ANY_SCALAR: tuple[Kind, ...] = ("str", "int", "float", "bool")

_DURATION_FIX = "write e.g. `30s`, `1m30s` or `500ms`"


def duration(*, or_zero: bool = False, unit: str = "s") -> Quantity:
    """Return the shape of a duration. `or_zero`: 0s is allowed. `unit`: suggested for a number without one."""
    allowed = f"a duration{' of 0s or more' if or_zero else ' above 0s'}, such as 30s or 1m30s"
    return Quantity(
        allowed,
        _DURATION_FIX,
        lambda text: scalars.parse_duration(text, unit),
        low=0 if or_zero else 1e-9,
        show=lambda value: scalars.show_duration(cast(float, value)),
        pattern=r"^\s*([0-9]+ *[A-Za-z]+ *)+$",
    )


def _parse_backup_schedule(text: str) -> str:
    word = text.strip().removeprefix("@")
    if word in ("never", "hourly", "daily", "weekly"):
        return word
    line = parse_cron(text)
    if len(line.split(" ")) != MINUTE_FIELDS:
        raise ScalarError("a field for seconds", "write minute hour day month weekday")
    return line


BACKUP_SCHEDULE = ParsedScalar(
    "never, hourly, daily, weekly or a cron line", "write e.g. daily or 30 2 * * *", _parse_backup_schedule
)


def percent(low: int = 1, high: int = 100) -> Quantity:
    """Return the shape of a whole percentage, with or without the sign `%`."""
    return Quantity(
        f"a whole percentage from {low}% to {high}%",
        "write a whole number in that range",
        scalars.parse_percent,
        low=low,
        high=high,
        show=lambda value: scalars.show_percent(cast(int, value)),
        schema_types=("string", "integer"),
        pattern="^[0-9]+%?$",
    )


def _reference(text: str) -> str:
    try:
        parse_reference(text)
    except ReferenceInvalidError as error:
        corrected = _correct_reference(text)
        fix = f"write {format_example(corrected)}" if corrected else error.fix
        raise ScalarError(error.why or error.what, fix) from None
    return text


def _correct_reference(text: str) -> str:
    """Return the reference without scheme, surrounding spaces and upper case, or "" if it is still invalid."""
    name, colon, tag = text.strip().rpartition("://")[2].rpartition(":")
    name, tag = (name.lower(), tag) if colon and "/" not in tag else (f"{name}{colon}{tag}".lower(), "")
    corrected = f"{name}:{tag}" if tag else name
    try:
        parse_reference(corrected)
    except ReferenceInvalidError:
        return ""
    return corrected


def _hash_on(text: str) -> HashOn:
    kind, _, name = text.partition(":")
    if text == "ip":
        return HashOn(kind="ip")
    if len(name) > scalars.MAX_HASH_NAME_CHARS:
        fix = f"write a name of at most {scalars.MAX_HASH_NAME_CHARS} characters"
        raise ScalarError(f"a name of {len(name)} characters", fix)
    if kind == "header" and scalars.HTTP_TOKEN.fullmatch(name):
        return HashOn(kind="header", name=name.lower())
    if kind == "cookie" and scalars.HTTP_TOKEN.fullmatch(name):
        return HashOn(kind="cookie", name=name)
    raise ScalarError


def _show_hash_on(value: object) -> str:
    found = cast(HashOn, value)
    return f"{found.kind}:{found.name}" if found.name else found.kind


def _rate(text: str) -> Rate:
    requests, per_s = scalars.parse_rate(text)
    return Rate(requests=requests, per_s=per_s)


def _extra_host(text: str) -> ExtraHost:
    name, ip, deployment = scalars.parse_extra_host(text)
    return ExtraHost(name=name, ip=ip, deployment=deployment)


def _label(longest: int) -> str:
    return rf"[a-z0-9](?:[a-z0-9-]{{0,{longest - 2}}}[a-z0-9])?"


TEXT = ParsedScalar("a text", "write a text")
SOURCE_TEXT = ParsedScalar(
    "a text, a number or a boolean", "write one value", kinds=ANY_SCALAR, schema_types=("string", "number", "boolean")
)
ENV_NAME = ParsedScalar("a variable's name without = and spaces", "correct the name", pattern=r"[^=\s]+")
ENV_VALUE = ParsedScalar(
    "a text, a number or a boolean",
    "write a single value, in quotes if necessary",
    scalars.check_env_value,
    kinds=ANY_SCALAR,
    schema_types=("string", "number", "boolean"),
)
LABEL_NAME = ParsedScalar("a name without spaces", "correct the name", pattern=r"\S{1,253}")
DEPLOYMENT_NAME = ParsedScalar(
    "3 to 63 of A-Z a-z 0-9 and -, with a letter or digit first and last",
    "choose such a name, e.g. my-shop",
    pattern=r"[A-Za-z0-9][A-Za-z0-9-]{1,61}[A-Za-z0-9]",
)
SERVICE_NAME = ParsedScalar(
    "1 to 63 of a-z 0-9 and -, with a letter or digit first and last",
    "choose such a name, e.g. web-1",
    scalars.check_service_name,
    pattern=_label(63),
)
ENDPOINT_NAME = ParsedScalar(
    "1 to 15 of a-z 0-9 and -, with a letter or digit first and last",
    "choose such a name, e.g. http",
    pattern=_label(15),
)
ENTRY_NAME = ParsedScalar(
    "1 to 63 of A-Z a-z 0-9 _ . and -, with a letter or digit first",
    "choose such a name",
    pattern=r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}",
)
SECRET_NAME = ParsedScalar("a secret's name", "write its name, e.g. db-password", pattern=scalars.SECRET_NAME.pattern)
IMAGE_NAME = ParsedScalar(
    "an image reference, oci:DIR[:TAG] or oci-archive:FILE",
    "write e.g. `docker.io/library/nginx:1.27`",
    _reference,
)
USER = ParsedScalar(
    "uid or name, optionally followed by :gid or :group",
    "write e.g. `1000:1000` or `www-data`",
    scalars.parse_user,
    kinds=("str", "int"),
    schema_types=("string", "integer"),
)
CPU = Quantity(
    "a number of cores above 0, e.g. 0.5",
    "write a number of cores",
    scalars.parse_cpu,
    low=1,
    high=10_000_000,
    show=lambda value: scalars.show_cpu(cast(int, value)),
    kinds=("int", "float"),
    schema_types=("number",),
)
MEMORY = ParsedScalar(
    "a whole number with one of Ki Mi Gi Ti K M G T, such as 512Mi",
    "write e.g. `512Mi`",
    scalars.parse_memory,
    show=lambda value: scalars.show_memory(cast(int, value)),
    kinds=("str", "int", "float"),
)
HASH_ON = ParsedScalar("ip, header:NAME or cookie:NAME", "write e.g. `header:x-user`", _hash_on, show=_show_hash_on)
RATE = ParsedScalar(
    "a number of requests per second, minute or hour, such as 100/s",
    "write e.g. `100/s`",
    _rate,
    show=lambda value: scalars.show_rate(cast(Rate, value).requests, cast(Rate, value).per_s),
)
SIGNAL = ParsedScalar(
    "a signal's name, e.g. SIGTERM or TERM", "write the name of a signal, see signal(7)", scalars.parse_signal
)
CAPABILITY = ParsedScalar(
    "the name of a capability, e.g. NET_ADMIN", "see capabilities(7) for the names", scalars.parse_capability
)
HOST = ParsedScalar("a host name, or *.suffix", "write e.g. `www.example.com`", scalars.parse_host)
TARGET_HOST = ParsedScalar("a host name or IP address", "write e.g. `database.service`", scalars.parse_target_host)
_HOST_LABEL = "[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?"
HOSTNAME = ParsedScalar(  # hostname(7): at most 64 characters
    "a host name", "write e.g. `web-1`", pattern=rf"(?=.{{1,64}}$){_HOST_LABEL}(?:\.{_HOST_LABEL})*"
)
ALIAS = ParsedScalar(
    "a name of at most 63 characters", "write e.g. `smtp`", pattern=r"(?=.{1,63}$)[A-Za-z0-9_-]+(?:\.[A-Za-z0-9_-]+)*"
)
GROUP = ParsedScalar(
    "a group's number or name",
    "write e.g. `44` or `video`",
    pattern="[A-Za-z0-9_][A-Za-z0-9_.-]{0,31}",
    kinds=("str", "int"),
    schema_types=("string", "integer"),
)
OWNER = ParsedScalar(
    "uid, optionally followed by :gid",
    "write e.g. `1000:1000`",
    pattern="[0-9]{1,9}(?::[0-9]{1,9})?",
    kinds=("str", "int"),
    schema_types=("string", "integer"),
)
EXTRA_HOST = ParsedScalar(
    "name:ip, name:service or name:service.deployment",
    "write e.g. `db.example.com:10.0.0.5`",
    _extra_host,
    show=lambda value: f"{cast(ExtraHost, value).name}:{cast(ExtraHost, value).target}",
)
AUTHORITIES = ParsedScalar(
    "CA certificates as PEM",
    "write |, and the lines of the PEM file below it, indented",
    scalars.parse_authorities,
)
UPSTREAM_AUTHORITIES = ParsedScalar(
    "system, or CA certificates as PEM",
    "write `system`; or write |, and the lines of the PEM file below it, indented",
    scalars.parse_upstream_authorities,
)
TLS_VERSION = ParsedScalar(
    "1.2 or 1.3", "write `1.2` or `1.3`", pattern=r"1\.[23]", kinds=("str", "float"), schema_types=("string", "number")
)
MONITOR_AGENT = ParsedScalar(
    "a part of a User-Agent, in ASCII", "write e.g. `UptimeRobot`", pattern=r"[!-~](?:[ -~]{0,98}[!-~])?"
)
MONITOR_PATH = ParsedScalar(
    "a path that starts with /, without a query", "write e.g. `/healthz`", pattern=r"/[!-\"$->@-~]{0,199}"
)
PATH_START = ParsedScalar("a text that starts with /", "write e.g. `/internal`", scalars.parse_path_start)
ORIGIN = ParsedScalar(
    'an origin such as https://example.com, or "*" for all', "write e.g. `https://example.com`", scalars.parse_origin
)
ASKED_SERVICE = ParsedScalar(
    "a service, as SERVICE.DEPLOYMENT",
    "write e.g. `authelia.sso`",
    pattern=rf"{_label(63)}\.[A-Za-z0-9][A-Za-z0-9-]{{1,61}}[A-Za-z0-9]",
)
ASKED_PATH = ParsedScalar(
    "a path that starts with /, also with a query", "write e.g. `/verify`", pattern=r"/[!-\"$-~]{0,999}"
)
PROVIDER_NAME = ParsedScalar(
    "the name of an identity provider", "write its name in `zlayer sign-in ls`", pattern="[a-z0-9][a-z0-9-]{0,31}"
)
PEOPLE = ParsedScalar(
    "an e-mail address, @DOMAIN or group:NAME",
    'write e.g. `"@example.com"`, in quotes',
    pattern=r"group:[!-~]([ -~]{0,98}[!-~])?|[^\s@<>\"/:]*@[^\s@<>\"/:]+",
)
PAGE_STATUS = ParsedScalar(
    "a status such as 404, or 4xx or 5xx", "write e.g. `502` or `5xx`", pattern="[45](?:[0-9]{2}|xx)"
)
METHOD = ParsedScalar("an HTTP method", "write e.g. `GET`", str.upper, pattern="[A-Za-z]{1,20}")
HEADER = ParsedScalar("a header's name", "write e.g. `Authorization`", pattern=r"[A-Za-z0-9_-]{1,64}")
NETWORK = ParsedScalar("an IP address or network", "write e.g. `203.0.113.7` or `10.0.0.0/8`", scalars.parse_network)
RESPONSE_HEADER = ParsedScalar("a header's name", "write e.g. `X-Frame-Options`", scalars.parse_response_header)
REQUEST_HEADER = ParsedScalar("a header's name", "write e.g. `X-Tenant`", scalars.parse_request_header)
SET_REQUEST_HEADER = ParsedScalar("a header's name", "write e.g. `X-Tenant`", scalars.parse_set_request_header)
HEADER_VALUE = ParsedScalar(
    'a text in ASCII, or "" to remove the header',
    "write the value in quotes",
    scalars.parse_header_value,
    kinds=ANY_SCALAR,
    schema_types=("string", "number", "boolean"),
)
REPLY_PATH = ParsedScalar("a path that starts with /", "write e.g. `/robots.txt`", scalars.parse_reply_path)
ROBOTS = ParsedScalar("noindex or no_ai", "write `noindex` or `no_ai`", pattern="noindex|no_ai")
REDIRECTED_PATH = ParsedScalar(
    "a path that starts with /, with /* at its end for everything below it",
    "write e.g. `/old` or `/blog/*`",
    scalars.parse_redirected_path,
)
REDIRECT_TARGET = ParsedScalar(
    "a path or a URL", "write e.g. `/new` or `https://example.com/new`", scalars.parse_redirect_target
)
URL_PATH = ParsedScalar("a path that starts with /", "write e.g. `/api`", scalars.parse_path_prefix)
FILE_PATH = ParsedScalar("an absolute path", "write e.g. `/srv/data`", scalars.parse_absolute)
TARGET_PATH = ParsedScalar("an absolute path below /", "write e.g. `/srv/data`", scalars.parse_below_root)
PROJECT_PATH = ParsedScalar("a path that starts with ./", "write e.g. `./config`", scalars.parse_source)
SUBPATH = ParsedScalar("a relative path", "write e.g. `logs/web`", scalars.parse_subpath)
SENT_IMAGE = ParsedScalar(
    "the name of an image that was sent",
    "remove it",
    pattern=r"zlayer\.local/[a-z0-9][a-z0-9_.-]*/files/[a-z0-9]+(?:-[a-z0-9]+)*:[a-z0-9]{1,64}",
)
DEVICE_PATH = ParsedScalar(
    "an absolute path below /dev, or vendor.com/class=name",
    "write e.g. `/dev/fuse`, or `nvidia.com/gpu=all`",
    scalars.parse_device,
    pattern=r"/dev/.+|[A-Za-z0-9][A-Za-z0-9_.-]*/[A-Za-z0-9_.-]+=[A-Za-z0-9][A-Za-z0-9_.:-]*",
)
URL = ParsedScalar("an http or https URL", "write e.g. `http://localhost:8080/health`", scalars.parse_url)
TIMEZONE = ParsedScalar(
    "a time zone's name, e.g. Europe/Berlin",
    "`timedatectl list-timezones` lists the names",
    scalars.parse_timezone,
)
SYSCTL_NAME = ParsedScalar(
    "a sysctl of the container's own namespaces", "write e.g. net.core.somaxconn", scalars.parse_sysctl_name
)
PORT = Integer(1, 65535)


class _Listen(ParsedScalar):
    """A port, or ADDRESS:PORT."""

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar) and node.kind == "str" and ":" in node.text:
            return super().read(node, path, report, at)
        return PORT.read(node, path, report, at)

    def schema(self) -> Schema:
        return {**PORT.schema(), "type": ["integer", "string"]}


LISTEN = _Listen("a port, or ADDRESS:PORT", "write e.g. 15432, or 127.0.0.1:15432", scalars.parse_listen)
STATUS = Integer(100, 599)
SOURCE_TEXTS = ListOf(
    SOURCE_TEXT,
    "a list of texts",
    "write each text on its own line, after a dash and a space",
    convert_value=translate.words,
)


class ModeShape(ParsedScalar):
    """Permission bits. Unquoted 400 is rejected, because it is a decimal number in YAML; 0400 is unambiguous."""

    def __init__(self) -> None:
        super().__init__(
            "3 or 4 octal digits, in quotes or with a leading 0",
            'write e.g. `0400`, `"400"` or `0o400`',
            scalars.parse_mode,
            show=lambda value: scalars.show_mode(cast(int, value)),
            kinds=("str", "int"),
        )

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar):
            node.doubt = ""
            if node.kind == "int" and not node.text.startswith("0o"):
                return self.refuse(node, path, report, "a decimal number", _octal(node.text))
        return super().read(node, path, report, at)


def _octal(text: str) -> str:
    """Return a fix with the same digits as an octal number, or "" if they are not octal."""
    return f'write `"{text}"` or `0o{text}`' if re.fullmatch("[0-7]{3,4}", text) else ""


class CommandLine(Shape):
    """A command: a list of arguments, or a text that a shell runs."""

    allowed = "a list of arguments, or a text for /bin/sh -c"
    fix = 'write e.g. `["pg_isready", "-q"]`'

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar) and node.kind == "str" and node.text.strip():
            return (*SHELL, node.text)
        if isinstance(node, Sequence) and node.items:
            found = SOURCE_TEXTS.read(node, path, report, at)
            return INVALID if isinstance(found, tuple) and INVALID in found else found
        return self.refuse(node, path, report, "" if isinstance(node, Mapping) else "no command")

    def schema(self) -> Schema:
        return {"anyOf": [{"type": "string", "minLength": 1}, {**SOURCE_TEXTS.schema(), "minItems": 1}]}

    def write(self, value: object) -> object:
        return SOURCE_TEXTS.write(value)


class UlimitShape(Shape):
    """A number for both limits, or `{soft, hard}`."""

    allowed = "a whole number (-1: unlimited), or {soft: NUMBER, hard: NUMBER}"
    fix = "write e.g. `65536` or `{soft: 1024, hard: 65536}`"
    _number = Integer(-1, 2**31 - 1)

    def read(self, node: Node, path: Path, report: Report, at: int) -> object:
        if isinstance(node, Scalar):
            value = self._number.read(node, path, report, at)
            return Ulimit(soft=value, hard=value) if isinstance(value, int) else INVALID
        if not isinstance(node, Mapping) or set(node.entries) != {"soft", "hard"}:
            return self.refuse(node, path, report)
        soft, hard = (self._number.read(node.entries[key][1], (*path, key), report, at) for key in ("soft", "hard"))
        if not isinstance(soft, int) or not isinstance(hard, int):
            return INVALID
        if (soft if soft >= 0 else 2**63) > (hard if hard >= 0 else 2**63):
            return self.refuse(node, path, report, "soft is above hard", "raise hard or lower soft")
        return Ulimit(soft=soft, hard=hard)

    def schema(self) -> Schema:
        one = self._number.schema()
        pair = {"type": "object", "additionalProperties": False, "required": ["soft", "hard"]}
        return {"anyOf": [one, {**pair, "properties": {"soft": one, "hard": one}}]}

    def write(self, value: object) -> object:
        found = cast(Ulimit, value)
        return {"soft": found.soft, "hard": found.hard}
