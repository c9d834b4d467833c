"""Reads Dockerfiles: the stages of an image, the files that they copy, and the ports that they expose
(https://docs.docker.com/reference/dockerfile/)."""

import posixpath
import re
import shlex
from collections.abc import Iterator, Mapping

import msgspec

_VARIABLE = re.compile(r"\$(?:(\w+)|\{(\w+)(?::?-([^}]*))?\})")
_JOINED = re.compile(r"[\\`][ \t]*\r?\n(?:[ \t]*#.*\n)*")  # a line that continues on the next line
_SETTING = re.compile(r"""([A-Za-z_]\w*)(?:=|[ \t]+)("[^"]*"|'[^']*'|\S*)""")
_PORT_MAX = 65535
_MAX_VALUE_CHARS = 4096  # each `ENV A=$A$A` doubles a value


class Stage(msgspec.Struct):
    """One stage of a build."""

    base: str  # an image or another stage
    copies: list[tuple[str, str]]  # (source in the build context, target in the image)
    ports: list[int]  # TCP ports
    volumes: list[str] = []
    # The last instruction of each kind, or nothing
    workdir: str = ""
    user: str = ""
    entrypoint: str = ""  # as written


def read_stages(text: str, args: Mapping[str, str] | None = None, target: str = "") -> list[Stage]:
    """Return the stages that `target`, or else the last stage, consists of, base first. `args`: arguments of the
    build."""
    given = dict(args or {})
    values = dict(given)  # the variables of the current stage
    stages: dict[str, Stage] = {}
    last = ""
    for word, rest in _instructions(text):
        if word in ("ARG", "ENV"):
            for name, value in _SETTING.findall(rest):
                if name not in given or word == "ENV":
                    values[name] = _filled(value.strip("\"'"), values)[:_MAX_VALUE_CHARS]
        elif word == "FROM":
            words = [one for one in _filled(rest, values).split() if not one.startswith("--")]
            last = words[2].lower() if len(words) > 2 else str(len(stages))  # the syntax is: FROM image AS name
            stages[last] = Stage(words[0] if words else "", [], [])
        elif word in ("COPY", "ADD") and stages and "--from" not in rest:
            words = [one for one in _words(rest) if not one.startswith("--")]
            stages[last].copies += [(source, words[-1]) for source in words[:-1]]
        elif word == "VOLUME" and stages:
            stages[last].volumes += _words(_filled(rest, values))
        elif word == "WORKDIR" and stages:
            stages[last].workdir = posixpath.join(stages[last].workdir, _filled(rest, values).strip("\"'"))
        elif word == "USER" and stages:
            stages[last].user = _filled(rest, values)
        elif word == "ENTRYPOINT" and stages:
            stages[last].entrypoint = rest
        elif word == "EXPOSE" and stages:
            stages[last].ports += _ports(_filled(rest, values))
    wanted = target.lower() or last
    found: list[Stage] = []
    while wanted in stages:
        found.insert(0, stages.pop(wanted))
        wanted = found[0].base.lower()
    return found


def exposed_ports(raw: bytes, args: Mapping[str, str] | None = None, target: str = "") -> list[int]:
    """Return the TCP ports that a Dockerfile exposes, its last stage first. Those of its base image are unknown."""
    stages = read_stages(raw.decode("utf-8-sig", "replace"), args, target)
    return [*dict.fromkeys(port for stage in reversed(stages) for port in stage.ports)]


def copied_sources(text: str, args: Mapping[str, str]) -> list[str]:
    """Return what any stage copies from the build context: a later stage may copy it from there. A variable that is
    not in `args` becomes `*`."""
    copies = (rest for word, rest in _instructions(text) if word in ("COPY", "ADD") and "--from" not in rest)
    sources = [word for rest in copies for word in _words(rest)[:-1] if not word.startswith("--")]
    return [_VARIABLE.sub(lambda match: args.get(match[1] or match[2]) or "*", source) for source in sources]


def _instructions(text: str) -> Iterator[tuple[str, str]]:
    for line in _JOINED.sub(" ", text).splitlines():
        word, rest = [*line.split(maxsplit=1), "", ""][:2]
        yield word.upper(), rest.strip()


def _filled(text: str, args: Mapping[str, str]) -> str:
    return _VARIABLE.sub(lambda match: args.get(match[1] or match[2]) or match[3] or "", text)


def _words(text: str) -> list[str]:
    """Split the arguments of COPY, in shell or JSON form."""
    text = re.sub(r"^(?:--\S+\s+)+", "", text)  # flags such as --chown
    try:
        return shlex.split(re.sub(r"[\[\],]", " ", text) if text.startswith("[") else text)
    except ValueError:
        return []


def _ports(text: str) -> Iterator[int]:
    for word in text.replace('"', " ").replace("'", " ").split():
        port, _, kind = word.partition("/")
        if port.isascii() and port.isdigit() and 0 < int(port[:6]) <= _PORT_MAX and kind.lower() in ("", "tcp"):
            yield int(port)
