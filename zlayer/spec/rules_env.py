"""Reports placeholders in `env` and `command` that are not replaced: the container would get them literally."""

import re

from zlayer.base.redact import is_secret_name
from zlayer.model.text_references import has_references, remove_references
from zlayer.spec.document import Mapping, Sequence
from zlayer.spec.expand.references import REFERENCE
from zlayer.spec.mistakes import Report
from zlayer.spec.tables import Draft

_REFERENCE = r"\$[ES]:[A-Za-z_]"
_VARIABLE = r"\$\{([A-Za-z_][A-Za-z0-9_]*)(?:[:?+-][^}]*)?\}"
_TEMPLATE = r"\{\{[^{}]*\}\}|<[A-Za-z][A-Za-z _-]*>"
_SUSPECT = re.compile(r"^<|\$[ES{]|\{\{")
_REFERENCES = ("$E:", "$S:")
_LITERAL = ("$$E:", "$$S:")
_WORD_WITH_REFERENCE = re.compile(rf"(?:-[^=]*=)?{_REFERENCE}[\w./-]*")
_WORD_WITH_SHORT_FORM = re.compile(r"(?:-[^=]*=)?(?:\$R:[\w.-]+|\$\{(?:R|URL|HOST):[a-z][\w.-]*\})")


def check_env(service: Draft, report: Report, *, is_expanded: bool = False) -> None:
    """Report certain mistakes as errors, others as warnings. Messages contain names of variables, but no values.

    `is_expanded`: texts such as `${HOST:name}` were written with a second `$`, so they are meant literally.
    """
    env = service.values.get("env")
    node = service.node.entries["env"][1] if env and service.node is not None else None
    if not isinstance(env, dict) or not isinstance(node, Mapping):
        return
    for name, written in env.items():
        if not isinstance(written, str) or written[:3] in _REFERENCES:
            continue
        value = remove_references(REFERENCE.sub("", written) if is_expanded else written)
        if not _SUSPECT.search(value):
            continue
        index, path = node.entries[name][1].index, (*service.path, "env", name)
        # Such a text would be a password that everybody knows. A compose file has its own escapes, so it means the text
        is_key = is_secret_name(name) and not service.get("like_docker")
        if re.search(_REFERENCE, value[1:]) and not value.startswith(_LITERAL):
            text = "found $E: or $S: inside a longer text, where it is not replaced"
            fix = "write ${E:NAME} or ${S:NAME} there"
            report.error(index, path, text, fix)
        elif variable := re.search(_VARIABLE, value):
            text = f"${{{variable[1]}}} is not replaced: the container gets this text literally"
            is_whole = variable.group() == value
            fix = f"write `$E:{variable[1]}` for the node's variable, or the value itself"
            is_reference = REFERENCE.fullmatch(variable.group()) is not None
            is_unknown = is_key and variable[1] not in env and value == f"${{{variable[1]}}}"
            if is_whole and (variable[1] == name or is_unknown):
                report.error(index, path, text, fix)
            elif not is_reference:  # it names no service, so it is meant for the program
                report.warn(
                    index, path, text, fix if is_whole else "write the value itself, unless the program replaces it"
                )
        elif re.fullmatch(_TEMPLATE, value):
            text = "this looks like a placeholder, but is not replaced: the container gets this text literally"
            if is_key:
                report.error(index, path, text, f"remove it, and type: zlayer env set DEPLOYMENT {name}")
            else:
                report.warn(index, path, text, "write the value itself, unless the program replaces it")


def mark_references(service: Draft) -> None:
    """Set the record's list of texts in `env` and `files` that have references inside."""
    env, files = service.get("env"), service.get("files")
    texts = [(f"env.{name}", value) for name, value in env.items()] if isinstance(env, dict) else []
    for file in files if isinstance(files, tuple) else ():
        if isinstance(file, Draft):
            texts.append((f"files {file.text('target')}", file.text("content")))
    service.filled["filled"] = tuple(place for place, text in texts if isinstance(text, str) and has_references(text))


def check_command(service: Draft, report: Report) -> None:
    """Refuse arguments such as `$E:NAME`, which are replaced only in `env`."""
    command = service.child("command")
    for key in ("entrypoint", "args"):
        node = command.node.entries[key][1] if command.node is not None and command.is_written(key) else None
        words = command.values.get(key)
        if not isinstance(node, Sequence) or not isinstance(words, tuple):
            continue
        for number, word in enumerate(words):
            is_short_form = isinstance(word, str) and _WORD_WITH_SHORT_FORM.fullmatch(word)
            if is_short_form or (isinstance(word, str) and _WORD_WITH_REFERENCE.fullmatch(word)):
                forms = "$R:, ${URL:…} and ${HOST:…}" if is_short_form else "$E: and $S:"
                text = f"{forms} are replaced only in env: the program gets this argument literally"
                fix = "define a variable in env and let a shell insert it, see docs/secrets.md"
                report.error(node.items[number].index, (*command.path, key, number), text, fix)
