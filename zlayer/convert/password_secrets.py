"""Moves passwords out of the converted services, so that the deployment file only refers to them."""

import functools
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from urllib.parse import unquote

from zlayer.base.redact import is_secret_name
from zlayer.convert.command_passwords import find_in_commands, move_from_commands
from zlayer.convert.project import Project
from zlayer.convert.script_passwords import find_known, is_distinctive
from zlayer.convert.service_draft import ServiceDraft
from zlayer.convert.tokens import has_token, is_token
from zlayer.convert.value_sources import PLACEHOLDER, SHELL, name_in
from zlayer.convert.variables import is_secret_value
from zlayer.model.deployment import env_source
from zlayer.model.origins import short_hash
from zlayer.model.text_references import fill_in, find_references, has_references, remove_references

_URL_PASSWORD = re.compile(r"(://[^/?#\s:@]*:)([^/?#\s@]+)(?=@)")
_NAMED_PASSWORD = re.compile(r"(?i)((?:password|passwd|pwd|secret|token|key)=)([^\s;&]+)")  # `host=db password=…`
_QUERY_PASSWORD = re.compile(r"(?i)([?&;,\s][\w.-]*(?:password|passwd|pwd|secret|token|api[_-]?key)=)([^\s;&#]+)")
_BARE_REFERENCE = re.compile(r"\$[ES]:[A-Za-z_]")  # inside a text, deployment files refuse it and have no escape
_REFERENCE = re.compile(r"(\$\{[ES]:[^}]*\})")
_SECRET = re.compile(r"\$\{?S:([\w.-]+)")
COMMAND_VARIABLE = "ARG_PASSWORD"  # no image gives this name a meaning, unlike MYSQL_PASSWORD
_COMPOSE_KEYS = {"image": "build", "health": "healthcheck", "env": "environment", "files": "volumes"}


def move_passwords(drafts: Iterable[ServiceDraft], deployment: str) -> Mapping[str, str]:
    """Replace each password by a reference, or add a remark that names its field. Return the values by the secret's
    name.

    Variables with the same value share a secret. The names contain the deployment's, because all deployments share the
    names of secrets.
    """
    drafts = tuple(drafts)
    of_files = [file["secret"] for draft in drafts for file in draft.fields.get("files", ()) if "secret" in file]
    kept = {
        one[0]: name_in(one) for draft in drafts for one in PLACEHOLDER.finditer(str(draft.fields)) if one[1] == "kept"
    }
    recorded = [(draft, key, text) for draft in drafts for key, text in _take_recorded(draft)]
    names = SecretNames(deployment, (*of_files, *(name for *_, text in recorded for name in list_secrets(text))), kept)
    variables = {name for one in drafts for name in (one.name, *one.fields.get("env", ()), *one.project.variables.used)}
    own = {names.usual_name(name) for name in variables}
    for draft in drafts:
        _keep_names(draft, own, names, of_files)
    for draft in drafts:
        for variable, value in draft.secrets.items():
            names.find(_unescape(value), variable)
    for draft in drafts:
        _move_from_env(draft, names)
    for draft, key, text in recorded:
        draft.fields["env"][key] = text
    known = _find_known(drafts, names) | kept
    in_texts = _find_tokens(drafts[0].project, known, names) | known
    for draft in drafts:
        _move_from_texts(draft, in_texts, names)
        move_from_commands(draft, known, functools.partial(_add_variable, draft, known, names))
        _move_from_build(draft, known)
        _report_remaining(draft, known)
    of_variables = {name: value for draft in drafts for name, value in draft.secret_values.items()}
    return of_variables | {name: value for value, name in names.by_value.items()}


def list_secrets(text: str) -> list[str]:
    """Return the secrets that an entry of `env` refers to."""
    source, name = env_source(text)
    return [name] if source == "secret" else [one for kind, one in find_references(text) if kind == "secret"]


def _take_recorded(draft: ServiceDraft) -> Iterator[tuple[str, str]]:
    """Empty the entries of `env` that are made of kept values as in the running revision, and yield their results. A
    secret such as `Bearer ${TOKEN}` could not be made again."""
    for key, entry in draft.entries.items():
        recipe = short_hash(draft.name, key, entry.value) if PLACEHOLDER.search(entry.value) else ""
        if key in draft.fields.get("env", ()) and (text := draft.project.sources.origins.texts.get(recipe)):
            draft.fields["env"][key] = ""
            draft.secrets.pop(key, None)
            yield key, text


class SecretNames:
    """The secrets of one deployment. `reserved`: names that other secrets of it have. `kept`: names by
    placeholder."""

    def __init__(self, deployment: str, reserved: Iterable[str] = (), kept: Mapping[str, str] | None = None) -> None:
        self._kept = kept or {}
        self._deployment = deployment
        self._reserved = frozenset((*reserved, *self._kept.values()))
        self.by_value: dict[str, str] = {}

    def usual_name(self, variable: str) -> str:
        """Return the name of a variable's secret, if no other secret has it."""
        return re.sub(r"[^a-z0-9]+", "-", f"{self._deployment}-{variable}".lower()).strip("-")

    def find(self, value: str, variable: str) -> str:
        """Return the name of the secret with this value. A new one is named like the variable."""
        if value in self._kept:
            return self._kept[value]
        if value not in self.by_value:
            usual = self.usual_name(variable)
            used = {*self.by_value.values(), *self._reserved}
            numbered = (f"{usual}-{number}" for number in range(2, len(used) + 3))
            self.by_value[value] = usual if usual not in used else next(name for name in numbered if name not in used)
        return self.by_value[value]


def _keep_names(draft: ServiceDraft, own: Collection[str], names: SecretNames, others: Iterable[str]) -> None:
    """Give each password the secret that its variable has in the deployed service. A new value reaches the running
    services first, so a name must not move to another password when services are added or reordered."""
    for variable, text in draft.fields.get("env", {}).items():
        values = [_unescape(text)] if variable in draft.secrets else []
        values = values or [unquote(match[2]) for match in _URL_PASSWORD.finditer(text)]
        values = values or [match[2] for match in _NAMED_PASSWORD.finditer(text)]
        for value, name in zip(values, _SECRET.findall(draft.running_env.get(variable, "")), strict=False):
            stem = re.sub(r"-[0-9]+$", "", name)
            is_own = any(one in own for one in (name, stem, stem.removesuffix("-password")))  # not one of the user
            if is_own and not PLACEHOLDER.search(value) and name not in (*names.by_value.values(), *others):
                names.by_value.setdefault(value, name)


def _unescape(value: str) -> str:
    """Return what the container gets for a text in `env` that has no references."""
    return fill_in(env_source(value)[1], lambda *_: "")


def _move_from_env(draft: ServiceDraft, names: SecretNames) -> None:
    env = draft.fields.get("env", {})
    for variable, value in env.items():
        if env_source(value)[0] != "text":
            continue
        if variable in draft.secrets or _BARE_REFERENCE.search(env_source(value)[1], 1):
            env[variable] = f"$S:{names.find(_unescape(value), variable)}"
        else:
            env[variable] = _move_inside(value, variable, names)


def _move_inside(text: str, variable: str, names: SecretNames) -> str:
    """Replace the passwords inside a longer text. That of a URL is percent-encoded again when it is inserted."""

    def refer(match: re.Match[str], password: str) -> str:
        return match[0] if "${" in password else f"{match[1]}${{S:{names.find(password, f'{variable}-password')}}}"

    text = _URL_PASSWORD.sub(lambda match: refer(match, unquote(match[2])), text)
    pattern = _QUERY_PASSWORD if "://" in text else _NAMED_PASSWORD
    if re.search(r"://[^/?#\s]*;[^/?#\s]*@", remove_references(text)) and pattern.search(text):
        # In `sqlserver://db;user=a@b;password=…`, a reference may be taken for the URL's user, and be encoded
        return text if has_references(text) else f"$S:{names.find(text, variable)}"
    return pattern.sub(lambda match: refer(match, match[2]), text)


def _find_known(drafts: Iterable[ServiceDraft], names: SecretNames) -> dict[str, str]:
    """Return the values that are passwords wherever they occur, each with a name for its secret."""
    known: dict[str, str] = {}
    for draft in drafts:
        variables = draft.project.variables.used
        known |= {value: name for name, value in variables.items() if is_secret_name(name) and is_secret_value(value)}
    for draft in drafts:
        for _, value in find_in_commands(draft):
            known.setdefault(value, f"{draft.name}-password")
    return {value: name for value, name in (known | names.by_value).items() if is_distinctive(value)}


def _find_tokens(project: Project, known: Collection[str], names: SecretNames) -> dict[str, str]:
    """Return the values from outside of git that look like keys, or follow one, each with a name for its secret."""
    if project.direct is None:
        return {}
    sources, tokens = project.sources, dict[str, str]()
    running = {*_SECRET.findall(str((project.direct.running_env, project.direct.running_files)))}
    asked = sorted(sources.values.keys() & project.variables.asked)
    given = [(sources.source_of[name], name, sources.values[name]) for name in asked]
    given += [(file, name, value) for file, values in sources.files.items() for name, value in values.items() if value]
    for source, name, value in given:
        if source in sources.tracked or PLACEHOLDER.search(value) or find_known(value, known):
            continue
        # The ending keeps it apart from a secret that the user has named after the variable
        label = f"{name}-value" if source in (SHELL, sources.dotenv) else f"{source[-30:]}-{name}-value"
        if names.usual_name(label) in running and (is_distinctive(value) or "://" in value):
            tokens[value] = label
        elif project.direct.stores_tokens and (has_token(value) if source == SHELL else is_token(name, value)):
            tokens.setdefault(value, label)
    return tokens


def _move_from_texts(draft: ServiceDraft, known: Mapping[str, str], names: SecretNames) -> None:
    """Replace known passwords in variables with harmless names, and in the content of files."""
    env = draft.fields.get("env", {})
    for variable, value in env.items():
        if value in known:
            env[variable] = f"$S:{names.find(value, known[value])}"
        elif not value.startswith(("$E:", "$S:")):
            env[variable] = _replace_known(value, known, names)
    for file in draft.fields.get("files", ()):
        if "content" in file:
            file["content"] = _replace_known(file["content"], known, names)


def _replace_known(text: str, known: Mapping[str, str], names: SecretNames) -> str:
    """Return the text with references; unchanged if they would not result in the same text, as after a `$`."""
    parts = _REFERENCE.split(text)  # the references of the text are at the odd indexes
    values = {name: value for value, name in names.by_value.items()}
    for index in range(0, len(parts), 2):
        for start, end in reversed(find_known(parts[index], known)):
            value = parts[index][start:end]
            name = names.find(value, known[value])
            values[name] = value
            parts[index] = f"{parts[index][:start]}${{S:{name}}}{parts[index][end:]}"
    replaced = "".join(parts)
    before, after = (fill_in(one, lambda _, name: values.get(name, name)) for one in (text, replaced))
    return replaced if before == after else text


def _add_variable(draft: ServiceDraft, known: Mapping[str, str], names: SecretNames, value: str) -> str:
    """Return the name of the environment variable with the password `value`. Add the variable if it is missing."""
    reference = f"$S:{names.find(value, known.get(value, f'{draft.name}-password'))}"
    env: dict[str, str] = draft.fields.setdefault("env", {})
    usable = (name for name in env if env[name] == reference and name.isascii() and name.isidentifier())
    candidates = (COMMAND_VARIABLE, *(f"{COMMAND_VARIABLE}_{number}" for number in range(2, len(env) + 2)))
    variable = next(usable, None) or next(name for name in candidates if name not in env)
    env[variable] = reference
    return variable


def _move_from_build(draft: ServiceDraft, known: Mapping[str, str]) -> None:
    """Refer to the project's variables in build arguments, because a build cannot read secrets of the cluster."""
    build, variables = draft.fields["image"].get("build"), draft.project.variables
    args: dict[str, str] = build.get("args", {}) if isinstance(build, dict) else {}
    for name, value in args.items():
        if value in known or (is_secret_name(name) and is_secret_value(value)):
            sources = [one for one in (name, *variables.used) if variables.get(one) == value]
            if sources:
                args[name] = f"$E:{sources[0]}"
                text = f"{name} is not in the file: `zlayer ship` reads {sources[0]} from its environment, or from .env"
                draft.add_remark(draft.get("build") or draft.compose, "build.args", text)
            elif value not in known:
                _add_warning(draft, f"image.build.args.{name}")


def _report_remaining(draft: ServiceDraft, known: Mapping[str, str]) -> None:
    fields = [field for field, _ in find_in_commands(draft)]
    for field, text in list_texts(draft.fields):
        is_reference = text.startswith(("$E:", "$S:"))
        if not is_reference and find_known(remove_references(text), known):
            fields.append("command" if field.startswith("command.") else field)
        elif field.startswith("image.build.args.") and _URL_PASSWORD.search(text):
            fields.append(field)
    for field in dict.fromkeys(fields):
        _add_warning(draft, field)


def _add_warning(draft: ServiceDraft, field: str) -> None:
    top = field.partition(".")[0]
    key = _COMPOSE_KEYS.get(top, top)
    if draft.project.direct is not None:  # no file gets the password, but the server shows commands
        if top in ("command", "health"):
            text = (
                f"every reader sees a password in `{key}` of {draft.name}. To hide it, put it into `environment`, and "
                "let a shell insert it: sh -c 'exec PROGRAM \"$$PASSWORD\"'"
            )
            draft.add_remark(draft.get(key) or draft.compose, key, text)
        return
    how = "write $E:NAME there" if top == "image" else "docs/secrets.md shows how to use a secret"
    text = f"a password stays in services.{draft.name}.{field}: keep the file out of git, or remove it; {how}"
    draft.add_remark(draft.get(key) or draft.compose, key, text)


def list_texts(value: object, field: str = "") -> Iterator[tuple[str, str]]:
    """Yield each text below a value, with its field."""
    if isinstance(value, str):
        yield field, value
    elif isinstance(value, dict):
        for key, inner in value.items():
            yield from list_texts(inner, f"{field}.{key}".removeprefix("."))
    elif isinstance(value, list):
        for inner in value:
            yield from list_texts(inner, field)
