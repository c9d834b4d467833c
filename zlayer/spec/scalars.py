"""Parses and formats scalar values: durations, memory, CPU, percentages, rates, modes, users, hosts and others.

Each `parse_x` returns the normalised value of a text, or raises ScalarError with the reason and a fix. Each `show_x`
returns a text for which `parse_x` returns the same value.
"""

import base64
import binascii
import posixpath
import re
from collections.abc import Callable
from fractions import Fraction

from zlayer.model.deployment import SYSTEM_CA, ListenAt
from zlayer.model.edge.zone import ZONE, is_reserved
from zlayer.spec.flow import format_example

SECRET_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_.-]*(?:/[A-Za-z0-9_.:-]+)*")
RESERVED_HOST = (
    f"a name in {ZONE}, which is reserved for the cluster",
    "choose another host, or remove it: containers reach a service by its name without a host",
)
RESERVED_SERVICES = frozenset({"service", "global", "all"})
HTTP_TOKEN = re.compile(r"[A-Za-z0-9!#$%&'*+.^_`|~-]+")  # RFC 9110 §5.6.2

_UNITS_NS = {"w": 604_800_000_000_000, "d": 86_400_000_000_000, "h": 3_600_000_000_000, "m": 60_000_000_000,
             "s": 1_000_000_000, "ms": 1_000_000, "us": 1000, "ns": 1}  # fmt: skip  # largest first
_LONG_UNITS = {
    **dict.fromkeys(("nsec", "nsecs", "nanosecond", "nanoseconds"), "ns"),
    **dict.fromkeys(("usec", "usecs", "microsecond", "microseconds"), "us"),
    **dict.fromkeys(("msec", "msecs", "millisecond", "milliseconds"), "ms"),
    **dict.fromkeys(("sec", "secs", "second", "seconds"), "s"),
    **dict.fromkeys(("min", "mins", "minute", "minutes"), "m"),
    **dict.fromkeys(("hr", "hrs", "hour", "hours"), "h"),
    **dict.fromkeys(("day", "days"), "d"),
    **dict.fromkeys(("week", "weeks"), "w"),
}
_MAX_DURATION_S = 10 * 365 * 86_400
_NS = 1_000_000_000
_DURATION = re.compile(r"(?:[0-9]{1,15} *[A-Za-z]+ *)+")
_DURATION_PART = re.compile(r"([0-9]+) *([A-Za-z]+)")
_MEMORY_UNITS = {"Ti": 1 << 40, "Gi": 1 << 30, "Mi": 1 << 20, "Ki": 1 << 10,
                 "T": 10**12, "G": 10**9, "M": 10**6, "K": 10**3}  # fmt: skip
_MEMORY = re.compile(r"([0-9]{1,19})(Ki|Mi|Gi|Ti|K|M|G|T)")
_MAX_MEMORY_BYTES = (1 << 63) - 1
_RATE = re.compile(r"([0-9]{1,9})/(s|m|h)")
_RATE_PERIODS_S = {"s": 1.0, "m": 60.0, "h": 3600.0}
_SERVICE_HOST = re.compile(rf"[a-z0-9-]+\.[a-z0-9-]+\.{re.escape(ZONE)}")
_USER_NAME = r"[A-Za-z_][A-Za-z0-9_.-]{0,31}\$?"
_USER = re.compile(rf"(?:[0-9]{{1,10}}|{_USER_NAME})(?::(?:[0-9]{{1,10}}|{_USER_NAME}))?")
_MAX_ID = 2**32 - 2  # 2**32 - 1 means "no change" for chown(2) and setresuid(2)
_LABEL = r"[A-Za-z0-9](?:[A-Za-z0-9-]{0,61}[A-Za-z0-9])?"
_HOST = re.compile(rf"(?:\*\.)?{_LABEL}(?:\.{_LABEL})*")
_FRAMING_HEADERS = re.compile(
    "connection|content-length|keep-alive|proxy-authenticate|proxy-authorization|proxy-connection|te|trailer"
    "|transfer-encoding|upgrade|via",
    re.IGNORECASE,
)
_FORWARDING_HEADERS = re.compile(  # X-Forwarded-User and its like come from auth services
    "host|expect|forwarded|traceparent|x-real-ip|x-request-id|x-forwarded-(?:for|host|port|prefix|proto)"
    "|x-client-cert-.*",
    re.IGNORECASE,
)
_MAX_HEADER_NAME_CHARS = 64  # the data plane's limit
_URL_AUTHORITY = re.compile(rf"(?:{_LABEL}(?:\.{_LABEL})*|\[[0-9A-Fa-f:.]+\])(?::[0-9]{{1,5}})?")
_HOSTS_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,251}[A-Za-z0-9])?")  # /etc/hosts also allows `_`
_MAX_HOST_CHARS = 253
_MAX_PORT = 65535
_MAX_PATH_CHARS = 1024  # this limit and the next one are those of the data plane (csrc/include/zl/snapshot.h)
MAX_HASH_NAME_CHARS = 255
_SIGNALS = re.compile(
    "HUP|INT|QUIT|ILL|TRAP|ABRT|BUS|FPE|KILL|USR1|SEGV|USR2|PIPE|ALRM|TERM|STKFLT|CHLD|CONT|STOP|TSTP|TTIN|TTOU|URG|XCPU"
    r"|XFSZ|VTALRM|PROF|WINCH|IO|PWR|SYS|RTMIN(?:\+(?:[1-9]|[12][0-9]|30))?|RTMAX(?:-(?:[1-9]|[12][0-9]|30))?"
)
_CAPABILITIES = re.compile(
    "ALL|AUDIT_CONTROL|AUDIT_READ|AUDIT_WRITE|BLOCK_SUSPEND|BPF|CHECKPOINT_RESTORE|CHOWN|DAC_OVERRIDE|DAC_READ_SEARCH"
    "|FOWNER|FSETID|IPC_LOCK|IPC_OWNER|KILL|LEASE|LINUX_IMMUTABLE|MAC_ADMIN|MAC_OVERRIDE|MKNOD|NET_ADMIN|NET_BIND_SERVICE"
    "|NET_BROADCAST|NET_RAW|PERFMON|SETFCAP|SETGID|SETPCAP|SETUID|SYSLOG|SYS_ADMIN|SYS_BOOT|SYS_CHROOT|SYS_MODULE|SYS_NICE"
    "|SYS_PACCT|SYS_PTRACE|SYS_RAWIO|SYS_RESOURCE|SYS_TIME|SYS_TTY_CONFIG|WAKE_ALARM"
)
_OWN_SYSCTLS = re.compile(
    r"(?:net|fs\.mqueue)\..+|kernel\.(?:msgmax|msgmnb|msgmni|sem|shmall|shmmax|shmmni|shm_rmid_forced)"
)


_DURATION_FRACTION = r"([0-9]{1,9})[.,]([0-9]{1,9}) *([A-Za-z]+)"
_MEMORY_FRACTION = r"([0-9]{1,9})[.,]([0-9]{1,9}) *([KMGT]i?)"


class ScalarError(ValueError):
    """A text is not a valid value. Without `why` or `fix`, the message has the texts of the field's shape."""

    def __init__(self, why: str = "", fix: str = "") -> None:
        super().__init__(why)
        self.why = why
        self.fix = fix


def parse_duration(text: str, suggested_unit: str = "s") -> float:
    """Return the seconds of `90s`, `1m30s` or `1h 30m`: whole numbers with units, the largest first."""
    if text.isdigit():
        raise ScalarError(
            "a number without a unit", f"write e.g. `{text[:9] if text.strip('0') else 10}{suggested_unit}`"
        )
    if not _DURATION.fullmatch(text):
        if re.search(r"[0-9][.,][0-9]", text):
            raise ScalarError(
                "a fraction", _whole(text, _DURATION_FRACTION, _UNITS_NS, lambda ns: show_duration(ns / _NS))
            )
        raise ScalarError
    total_ns, last_ns = 0, None
    for number, unit in _DURATION_PART.findall(text):
        unit_ns = _UNITS_NS.get(_LONG_UNITS.get(unit, unit))
        if unit_ns is None:
            raise ScalarError(f"{unit!r} is not a unit", "use one of ns us ms s m h d w")
        if last_ns is not None and unit_ns >= last_ns:
            raise ScalarError("units in the wrong order", "write the larger unit first, each one once, e.g. 1h30m")
        total_ns += int(number) * unit_ns
        last_ns = unit_ns
    if total_ns > _MAX_DURATION_S * _NS:
        raise ScalarError("longer than ten years", "write a shorter duration")
    return total_ns / _NS


def _whole(text: str, form: str, units: dict[str, int], show: Callable[[int], str]) -> str:
    """Return a fix with the same value in a smaller unit, without a fraction if possible."""
    match = re.fullmatch(form, text)
    size = Fraction(f"{match[1]}.{match[2]}") * units.get(match[3], 0) if match else Fraction(0)
    return f"write `{show(int(size))}`" if size and size.denominator == 1 else "write a whole number of a smaller unit"


def _suggest(parse: Callable[[str], object], text: str) -> str:
    """Return the fix "write `text`", or "" if `parse` rejects that text."""
    try:
        parse(text)
    except ScalarError:
        return ""
    return f"write {shown}" if (shown := format_example(text)) else ""


def show_duration(seconds: float) -> str:
    """Format seconds as `1m30s`."""
    left_ns = round(Fraction(seconds) * _NS)  # exact; `seconds * 1e9` is sometimes off by one
    if left_ns == 0:
        return "0s"
    text = ""
    for unit, unit_ns in _UNITS_NS.items():
        count, left_ns = divmod(left_ns, unit_ns)
        if count:
            text += f"{count}{unit}"
    return text


def parse_memory(text: str) -> int:
    """Return the bytes of `512Mi` (powers of 1024) or `500M` (powers of 1000)."""
    match = _MEMORY.fullmatch(text)
    if not match:
        if text.isdigit() and not text.strip("0"):
            raise ScalarError("no memory at all", "write e.g. `512Mi`, or remove the key for no limit")
        if text.isdigit():
            raise ScalarError("a number without a unit", f"write e.g. `{text[:9]}Mi`")
        if re.search(r"[0-9][.,][0-9]", text):
            raise ScalarError("a fraction", _whole(text, _MEMORY_FRACTION, _MEMORY_UNITS, show_memory))
        guess = re.fullmatch(r"([0-9]{1,12}) *([kmgt])i?b?", text, re.IGNORECASE)
        raise ScalarError("", f"write `{guess[1]}{guess[2].upper()}i`" if guess and int(guess[1]) else "")
    size = int(match[1]) * _MEMORY_UNITS[match[2]]
    if size == 0:
        raise ScalarError("no memory at all", "write a size above 0, or remove the key for no limit")
    if size > _MAX_MEMORY_BYTES:
        raise ScalarError("more than 8 EiB", "write a smaller size")
    return size


def show_memory(size: int) -> str:
    """Format bytes with the largest unit that divides them. Each result of `parse_memory` has one."""
    for unit in ("Ti", "T", "Gi", "G", "Mi", "M", "Ki", "K"):
        if size % _MEMORY_UNITS[unit] == 0:
            return f"{size // _MEMORY_UNITS[unit]}{unit}"
    raise ValueError(f"{size} bytes cannot be written with a unit")


def parse_percent(text: str) -> int:
    """Return the number of `70%` or `70`. The field checks its range."""
    if not re.fullmatch(r"[0-9]{1,9}%?", text):
        raise ScalarError("a fraction" if re.match(r"[0-9]+\.", text) else "")
    return int(text.rstrip("%"))


def show_percent(value: int) -> str:
    """Format a percentage as `70%`."""
    return f"{value}%"


def parse_cpu(text: str) -> int:
    """Return millicores for a number of cores such as `0.5` or `2`."""
    if not re.fullmatch(r"\+?(?:[0-9]{1,6}(?:\.[0-9]{0,12})?|\.[0-9]{1,12})(?:[eE][-+]?[0-9])?", text):
        if re.fullmatch(r"[0-9]{1,9}m", text):
            raise ScalarError("millicores", f"write `{int(text[:-1]) / 1000:g}`" if text.strip("0m") else "")
        raise ScalarError
    millicores = Fraction(text) * 1000
    if millicores == 0:
        raise ScalarError("no CPU at all", "write a number above 0, or remove the key for no limit")
    if millicores.denominator != 1:
        raise ScalarError("finer than a thousandth of a core", "use at most three decimals, e.g. 0.125")
    return int(millicores)


def show_cpu(millicores: int) -> int | float:
    """Return the cores as a number for a file."""
    return millicores // 1000 if millicores % 1000 == 0 else millicores / 1000


def parse_rate(text: str) -> tuple[int, float]:
    """Return (requests, period in seconds) of `100/s`, `100/m` or `100/h`."""
    match = _RATE.fullmatch(text)
    if not match or not int(match[1]):
        raise ScalarError("" if not match else "no requests at all", "")
    return int(match[1]), _RATE_PERIODS_S[match[2]]


def show_rate(requests: int, per_s: float) -> str:
    """Format a rate as `100/s`."""
    return f"{requests}/{next(unit for unit, period_s in _RATE_PERIODS_S.items() if period_s == per_s)}"


def parse_mode(text: str) -> int:
    """Return the permission bits of `0400`, `"400"` or `0o400`."""
    match = re.fullmatch(r"(?:0o)?([0-7]{3,4})", text)
    if not match:
        raise ScalarError
    return int(match[1], 8)


def show_mode(mode: int) -> str:
    """Format permission bits as `0400`."""
    return f"{mode:04o}"


def parse_user(text: str) -> str:
    """Check `uid[:gid]`, `name[:group]`, or a mixture."""
    if not _USER.fullmatch(text):
        raise ScalarError
    for part in text.split(":"):
        if part.isdigit() and int(part) > _MAX_ID:
            raise ScalarError(f"the ID {part} is above {_MAX_ID}")
    return text


def parse_signal(text: str) -> str:
    """Return the normalised name: `SIGTERM` for `TERM`, `sigterm` or `SIGTERM`."""
    name = text.upper().removeprefix("SIG")
    if not _SIGNALS.fullmatch(name):
        raise ScalarError
    return f"SIG{name}"


def parse_capability(text: str) -> str:
    """Return the normalised name: `CAP_NET_ADMIN` for `NET_ADMIN`, `net_admin` or `CAP_NET_ADMIN`; `ALL` is
    unchanged."""
    name = text.upper().removeprefix("CAP_")
    if not _CAPABILITIES.fullmatch(name):
        raise ScalarError
    return name if name == "ALL" else f"CAP_{name}"


def parse_host(text: str) -> str:
    """Return the lower-case host name, which may start with `*.`; or an IP address as browsers send it."""
    if re.fullmatch(r"\[?[0-9A-Fa-f]*:[0-9A-Fa-f]*:[0-9A-Fa-f:]*\]?", text):
        return _parse_ipv6_host(text)
    if "://" in text:
        raise ScalarError("a URL", _suggest(parse_host, text.split("://", 1)[1].split("/", 1)[0].partition(":")[0]))
    if re.search(r":[0-9]+$", text):
        raise ScalarError("a host with a port", _suggest(parse_host, text.rsplit(":", 1)[0]))
    if is_reserved(text) and not _SERVICE_HOST.fullmatch(text.lower()):  # check_cluster_names checks names of services
        raise ScalarError(*RESERVED_HOST)
    if not text.isascii():
        raise ScalarError("characters outside ASCII", "write the Punycode form, which starts with xn--")
    if "*" in text and not text.startswith("*."):
        raise ScalarError("a wildcard in the wrong place", 'write it as the first part, e.g. `"*.example.com"`')
    if len(text) > _MAX_HOST_CHARS or not _HOST.fullmatch(text):
        raise ScalarError
    return text.lower()


def _parse_ipv6_host(text: str) -> str:
    import ipaddress  # imported here: takes 5 ms, and few files need it

    try:
        return f"[{ipaddress.IPv6Address(text.strip('[]'))}]"
    except ValueError:
        raise ScalarError("no valid IPv6 address", 'write e.g. "2001:db8::7", without a port') from None


def parse_path_prefix(text: str) -> str:
    """Return the URL path prefix without a trailing slash."""
    if not text.startswith("/"):
        raise ScalarError("no slash at its start", _suggest(parse_path_prefix, f"/{text}"))
    if re.search(r"[?#\s]|[^\x21-\x7e]", text):
        raise ScalarError(
            "spaces, a query, a fragment or characters outside ASCII", "write only the path, percent-encoded"
        )
    if "*" in text:
        raise ScalarError("a pattern", "write only the prefix: /api also matches /api/users, but not /apis")
    if any(part in (".", "..") for part in text.split("/")) or "//" in text:
        raise ScalarError("empty, . or .. segments", "write the path as a browser would send it")
    if len(text) > _MAX_PATH_CHARS:
        raise ScalarError(f"{len(text)} characters", f"write a prefix of at most {_MAX_PATH_CHARS} characters")
    return text.rstrip("/") or "/"


def parse_path_start(text: str) -> str:
    """Return the text that URL paths start with."""
    parse_path_prefix(text)
    if re.search(r"%(?![0-9A-Fa-f]{2})|%2[EeFf]", text):
        raise ScalarError("an encoded dot or slash, or an invalid %", "write `.` and `/` without encoding")
    return text


def parse_redirected_path(text: str) -> str:
    """Check a path that is redirected. `/*` at its end stands for everything below it."""
    path = text.removesuffix("*") if text.endswith("/*") else text
    parse_path_start(path)
    return text


def parse_redirect_target(text: str) -> str:
    """Check a path or URL that a redirect leads to. A `*` must follow the slash after the host: before it, a request
    could choose the host."""
    if not re.fullmatch(r"[!-\[\]-~]+", text):
        raise ScalarError("spaces, backslashes or characters outside ASCII", "percent-encode them")
    match = re.fullmatch(r"(?:(https?)://([^/?#]*))?([^*]*)(\*?)([^*]*)", text)
    if text.startswith("//") or not re.match(r"/|https?://", text):
        raise ScalarError("neither a path nor an http or https URL", "write e.g. `/new` or `https://example.com/new`")
    if match is None or "*" in (match[2] or "") or (match[4] and "/" not in match[3]):
        raise ScalarError("a `*` in the wrong place", "write one `*`, after the slash that follows the host")
    if match[1] and not _URL_AUTHORITY.fullmatch(match[2]):
        raise ScalarError(f"{match[2]!r} is not a host name", "write e.g. `https://example.com/new`")
    if len(text) > _MAX_PATH_CHARS:
        raise ScalarError(f"{len(text)} characters", f"write at most {_MAX_PATH_CHARS}")
    return text


def parse_origin(text: str) -> str:
    """Return the origin as browsers send it (RFC 6454 §6.2), a pattern for subdomains, or `*`."""
    match = re.fullmatch(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?#@\s]+)(.*)", text)
    if text == "*":
        return text
    if text.lower() in ("true", "yes", "on", "all"):
        raise ScalarError("", 'name the sites, e.g. `https://app.example.com`, or write `"*"` for all')
    if text.lower() in ("false", "no", "off"):
        raise ScalarError("", "remove the key")
    if match is None:
        fix = _suggest(parse_origin, f"https://{text}") if "://" not in text and text != "null" else ""
        raise ScalarError("no scheme at its start" if "://" not in text else "", fix)
    scheme, host, rest = match[1].lower(), match[2].lower(), match[3]
    if rest:
        raise ScalarError("a path", _suggest(parse_origin, f"{scheme}://{host}"))
    if host.endswith(":*"):
        raise ScalarError("a wildcard as port", "write an origin for each port, e.g. `http://localhost:3000`")
    if "*" in host and not re.fullmatch(r"\*(?:\.[^*.:]+){2,}(?::[0-9]+)?|\*\.localhost(?::[0-9]+)?", host):
        fix = 'write `*` as the first part of a host below your domain, e.g. `"https://*.example.com"`'
        raise ScalarError("a wildcard in the wrong place", fix)
    if len(text) > _MAX_HOST_CHARS or not text.isascii() or not text.isprintable():
        raise ScalarError("characters outside ASCII, or too many", "write the host in Punycode, which starts with xn--")
    default_port = {"http": ":80", "https": ":443"}.get(scheme)
    return f"{scheme}://{host.removesuffix(default_port) if default_port else host}"


def parse_network(text: str) -> str:
    """Return an address or network in its normal form."""
    import ipaddress  # imported here: takes 5 ms, and few files need it

    try:
        return str(ipaddress.ip_network(text))
    except ValueError as error:
        if "host bits" not in str(error):
            raise ScalarError from None
        network = ipaddress.ip_network(text, strict=False)
        raise ScalarError("an address within a network", f"write `{network}`, or the address without /") from None


def parse_response_header(text: str) -> str:
    """Check the name of a header that replaces one of the app's response."""
    if _FRAMING_HEADERS.fullmatch(text):
        raise ScalarError("a header that the proxy sets itself", "remove it")
    if len(text) > _MAX_HEADER_NAME_CHARS or not HTTP_TOKEN.fullmatch(text):
        raise ScalarError
    return text


def parse_request_header(text: str) -> str:
    """Check the name of a header that replaces one of the request."""
    if _FORWARDING_HEADERS.fullmatch(text):
        raise ScalarError("a header that the proxy sets itself", "remove it")
    return parse_response_header(text)


def parse_set_request_header(text: str) -> str:
    """Check a name in `request_headers`. The value of Connection is checked with the endpoint."""
    return text if text.lower() == "connection" else parse_request_header(text)


def parse_header_value(text: str) -> str:
    """Return the value in one line."""
    value = re.sub(r"\s*\n\s*", " ", text.strip())
    if not re.fullmatch(r"[ -~]*", value):
        raise ScalarError("control characters or characters outside ASCII", "write the value in ASCII")
    return value


def parse_reply_path(text: str) -> str:
    """Check a path that the proxy answers itself."""
    parse_path_start(text)
    return text


def parse_absolute(text: str) -> str:
    """Return the absolute file path without a trailing slash."""
    if not text.startswith("/"):
        raise ScalarError("not absolute", "" if text[:1] in (".", "~") else _suggest(parse_below_root, f"/{text}"))
    if any(part in (".", "..") for part in text.split("/")) or "//" in text:
        raise ScalarError("empty, . or .. segments", "write the path without them")
    return text.rstrip("/") or "/"


def parse_source(text: str) -> str:
    """Return a path of the project in its one form: `.`, `./a/b`, `../a` or `~/a`."""
    if not text.startswith(("./", "../", "~/")) and text not in (".", ".."):
        fix = "write host for a directory of the node" if text.startswith("/") else "write name for a named volume"
        raise ScalarError("not a relative path", f"start it with ./; or {fix}")
    path = posixpath.normpath(text)
    return path if path == "." or path.partition("/")[0] in ("..", "~") else f"./{path}"


def parse_subpath(text: str) -> str:
    """Return a path below the root of a volume."""
    if {"", ".", ".."} & {*text.removesuffix("/").split("/")}:
        raise ScalarError("empty, . or .. segments", "write the path without them, and without / at its start")
    return text.removesuffix("/")


def parse_below_root(text: str) -> str:
    """Return an absolute file path that is not `/` itself."""
    path = parse_absolute(text)
    if path == "/":
        raise ScalarError("the whole root file system", "write a directory or file below /")
    return path


def parse_url(text: str) -> str:
    """Check an http or https URL. It must have neither a user nor a fragment."""
    match = re.fullmatch(r"(https?)://([^/?#]*)([^\s#]*)", text)
    if not match:
        if "://" not in text:
            whole = "write the whole URL, with the port that the container listens on"
            host = "localhost" if text.startswith(":") else ""
            raise ScalarError(
                "no http:// at its start",
                whole if text[:1] in ("", "/") else _suggest(parse_url, f"http://{host}{text}"),
            )
        raise ScalarError
    host, colon, port = match[2].rpartition(":")
    if not colon or match[2].endswith("]"):
        host, port = match[2], "80"
    if not re.fullmatch("[0-9]{1,5}", port) or not 1 <= int(port) <= 65535:
        raise ScalarError(f"port {port!r} is not between 1 and 65535", "write http://HOST:PORT/PATH")
    if not (_HOST.fullmatch(host) and "*" not in host) and not re.fullmatch(r"\[[0-9A-Fa-f:.]+\]", host):
        raise ScalarError(f"{host!r} is not a host name", "write http://localhost:PORT/PATH")
    if not text.isascii() or not text.isprintable():
        raise ScalarError("characters outside ASCII", "percent-encode them")
    return text


def parse_device(text: str) -> str:
    """Return an absolute path without `.` and `..`, or the name of a CDI device as it is."""
    return parse_absolute(text) if text.startswith("/") else text


def parse_extra_host(text: str) -> tuple[str, str, str]:
    """Return (name, address, "") of `name:ip`, or (name, service, deployment) of `name:service.deployment`."""
    import ipaddress  # imported here: takes 5 ms, and few files need it

    name, colon, address = text.partition(":")
    if not colon or not _HOSTS_NAME.fullmatch(name):
        raise ScalarError
    try:
        return name.lower(), str(ipaddress.ip_address(address)), ""
    except ValueError:
        service, dot, deployment = address.partition(".")
        if re.fullmatch(_LABEL, service) and (not dot or re.fullmatch(_LABEL, deployment.lower())):
            return name.lower(), service, deployment.lower()
        raise ScalarError(f"{address!r} is not an IP address") from None


def parse_listen(text: str) -> int | ListenAt:
    """Return the port, or address and port if the port is to be open on one address only."""
    import ipaddress

    host, colon, port = text.rpartition(":")
    if not (port.isascii() and port.isdigit() and 1 <= int(port) <= _MAX_PORT):
        raise ScalarError
    if not colon or host in ("", "*", "0.0.0.0", "[::]"):  # noqa: S104  # Docker's forms for all addresses
        return int(port)
    try:
        address = ipaddress.ip_address(host[1:-1] if host.startswith("[") and host.endswith("]") else host)
    except ValueError:
        fix = f"write `127.0.0.1:{port}`" if host == "localhost" else "write an address of the nodes, not a name"
        raise ScalarError("the part before the port is not an IP address", fix) from None
    if address.version == 6 and not host.startswith("["):
        raise ScalarError("an IPv6 address without brackets", f'write `"[{address}]:{port}"`')
    return ListenAt(str(address), int(port))


def parse_target_host(text: str) -> str:
    """Check a host name or IP address to connect to."""
    import ipaddress  # imported here: takes 5 ms, and few files need it

    if _HOST.fullmatch(text) and "*" not in text and len(text) <= _MAX_HOST_CHARS:
        return text
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:
        raise ScalarError from None


def parse_timezone(text: str) -> str:
    """Check the name of a time zone. Without a time zone database on this machine, check only its form."""
    if text == "UTC":
        return text
    if not re.fullmatch(r"[A-Za-z0-9_+-]+(?:/[A-Za-z0-9_+-]+)*", text):
        raise ScalarError
    import zoneinfo  # imported here: takes 10 ms, and few files need it

    try:
        zoneinfo.ZoneInfo(text)
    except (zoneinfo.ZoneInfoNotFoundError, ValueError, OSError):
        if zoneinfo.available_timezones():
            raise ScalarError("an unknown time zone") from None
    return text


def parse_sysctl_name(text: str) -> str:
    """Check that a sysctl belongs to a container's own namespaces."""
    if not re.fullmatch(r"[a-z0-9_]+(?:[./][A-Za-z0-9_-]+)+", text):
        raise ScalarError
    name = text.replace("/", ".")
    if not _OWN_SYSCTLS.fullmatch(name):
        raise ScalarError(
            "a sysctl of the whole node",
            "remove it; allowed are net.*, fs.mqueue.*, kernel.msg*, kernel.sem and kernel.shm*",
        )
    return name


def check_service_name(text: str) -> str:
    """Reject names that DNS or the command line reserve."""
    if text in RESERVED_SERVICES:
        raise ScalarError("reserved for zlayer's DNS", "choose another name")
    if text.isdigit():
        raise ScalarError(
            "digits only, which are reserved for replicas", f"choose a name with a letter, e.g. web{text[:9]}"
        )
    return text


def check_env_value(text: str) -> str:
    """Check references such as `$E:NAME` and `$S:name`. Any other text is a valid value."""
    if text.startswith("$E:"):
        name = text[3:]
        if not name:
            raise ScalarError("$E: without a name", "write the variable's name after it, or `$$E:` for the text $E:")
        if not re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", name):
            raise ScalarError(
                f"{name!r} is not a variable's name", "write only $E: and the name: texts cannot contain references"
            )
        if name.upper().startswith("ZLAYER_"):
            raise ScalarError("zlayer's own variables are not available to containers", "use another variable")
    elif text.startswith("$S:") and not SECRET_NAME.fullmatch(text[3:]):
        raise ScalarError("$S: without a valid name", "write the secret's name after it, or `$$S:` for the text $S:")
    return text


_MAX_PEM_CHARS = 65_536  # about thirty certificates; the data plane's limit is 1 MiB
_PEM_BLOCK = re.compile(r"-----BEGIN ([A-Z0-9 ]+)-----\s+([A-Za-z0-9+/=\s]+?)-----END \1-----")


def parse_authorities(text: str) -> str:
    """Return CA certificates as normalised PEM: no text between the blocks, lines of 64 characters."""
    if len(text) > _MAX_PEM_CHARS:
        raise ScalarError(f"longer than {_MAX_PEM_CHARS} characters", "write fewer certificates")
    blocks = _PEM_BLOCK.findall(text)
    if any("PRIVATE KEY" in label for label, _ in blocks):
        raise ScalarError("it contains a private key", "remove the key, and create a new one: this file is not secret")
    if not blocks or any(label != "CERTIFICATE" for label, _ in blocks):
        raise ScalarError
    return "".join(_certificate(body, place) for place, (_, body) in enumerate(blocks, 1))


def _certificate(body: str, place: int) -> str:
    from cryptography import x509  # imported here: takes 60 ms, and few files need it

    try:
        der = base64.b64decode("".join(body.split()), validate=True)
        x509.load_der_x509_certificate(der).public_key()
    except (binascii.Error, ValueError, TypeError) as error:
        raise ScalarError(f"certificate {place} is invalid: {error}") from None
    encoded = base64.b64encode(der).decode()
    lines = "\n".join(encoded[at : at + 64] for at in range(0, len(encoded), 64))
    return f"-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----\n"


def parse_upstream_authorities(text: str) -> str:
    """Return `system` unchanged, or CA certificates as `parse_authorities` does."""
    return text if text == SYSTEM_CA else parse_authorities(text)
