"""The public interface that programs rely on: options of commands, routes and records of the API, error codes, the
deployment file, the keys of JSON outputs, and the names of the documented Python API.

A surface maps names to words. Later releases may add words, but not remove any. Words with `!` are requirements: they
may be removed, but not added. `PYTHONPATH=tests python -m rig.surface > FILE` records the surface of the imported
zlayer.
"""

import enum
import importlib
import inspect
import json
import re
import sys
from collections.abc import Iterable, Iterator
from types import ModuleType
from typing import Any, NewType, TypeAlias

import click
from litestar.di import Provide
from prometheus_client.parser import text_string_to_metric_families

from rig.outputs import outputs
from zlayer import errors, spec
from zlayer.api.app import ROUTES
from zlayer.api.openapi import ApiDocument
from zlayer.api.problems import STATUS_OF
from zlayer.cli import main
from zlayer.cli.devctl import devctl
from zlayer.cli.lazy import command_contexts
from zlayer.config import SpecLimits
from zlayer.renamed import NEW_NAMES

Words: TypeAlias = Iterator[tuple[str, Iterable[str]]]
Surface: TypeAlias = dict[str, str]  # name → words, separated by spaces

UNLISTED = ("checkpoint",)  # commands of `zlayer` that work, but that no list shows
DOCUMENTED = ("zlayer.client", "zlayer.spec", "zlayer.errors")  # with `SpecLimits`, the API of docs/python.md


def surface() -> dict[str, Surface]:
    """Return the surface of each part."""
    return {part.__name__: _gathered(part()) for part in (commands, api, codes, deployment_file, outputs, python)}


def breaks(old: Surface, new: Surface) -> list[str]:
    """List everything that works with `old` and fails with `new`: removed names, and new mandatory ones."""
    found = [f"{name}: gone" for name in old if name not in new]
    for name in old.keys() & new.keys():
        before, after = set(old[name].split()), set(new[name].split())
        offered = {word.rstrip("!") for word in after}
        offered |= {word.partition(":")[2] for word in offered}  # parameters can also be passed by name
        found += [f"{name}: {word} is gone" for word in sorted({word.rstrip("!") for word in before} - offered)]
        found += [f"{name}: {word} is asked for" for word in sorted(after - before) if word.endswith("!")]
    return sorted(found)


def _gathered(found: Words) -> Surface:
    """Sort by name and merge the words of names that occur several times."""
    words: dict[str, set[str]] = {}
    for name, some in found:
        words.setdefault(name, set()).update(some)
    return {name: " ".join(sorted(some)) for name, some in sorted(words.items())}


def all_commands() -> list[click.Context]:
    """Return a context for each command of `zlayer` and `devctl`."""
    return [*command_contexts(main.cli, "zlayer"), *_unlisted(), *command_contexts(devctl.cli, "devctl")]


def commands() -> Words:
    """Yield options with the values that they accept, arguments, and environment variables."""
    for ctx in all_commands():
        yield ctx.command_path, ()
        for param in ctx.command.params:
            yield from _param(ctx.command_path, param)


def _unlisted() -> Iterator[click.Context]:
    root = next(command_contexts(main.cli, "zlayer"))
    for word in UNLISTED:
        _, command, _ = main.cli.resolve_command(root, [word])
        assert command is not None
        yield from command_contexts(command, word, root)


def _param(command: str, param: click.Parameter) -> Words:
    words = list(param.type.choices) if isinstance(param.type, click.Choice) else ["VALUE"]
    names = [param.human_readable_name]
    if isinstance(param, click.Option):
        names = [*param.opts, *param.secondary_opts]
        words = ["alone"] if param.is_flag or param.count else words
        words += ["repeated"] if param.multiple else []
    yield from ((f"{command} {name}", words) for name in names)
    yield command, [f"{names[0]}!" if param.required else names[0]]  # a mandatory parameter may become optional
    yield command, [param.envvar] if isinstance(param.envvar, str) else param.envvar or ()


def api() -> Words:
    """Yield routes with their parameters and responses, and the fields of each record with their types."""
    names = ("deps", "own_node", "limits", "streams", "response_cache")
    dependencies = {name: Provide(lambda: None, sync_to_thread=False) for name in names}
    document = json.loads(ApiDocument(ROUTES, dependencies).render())
    for path, methods in document["paths"].items():
        for method, operation in methods.items():
            route = f"{method.upper()} {path}"
            yield route, operation["responses"]
            for status, answer in operation["responses"].items():
                yield from ((f"{route} → {status}", [one]) for one in _contents(answer) if status < "300")
            for param in operation.get("parameters", ()):
                yield f"{route} {param['name']}", _kinds(param["schema"])
                yield route, [f"{param['name']}!"] if param.get("required") else []
            yield from ((f"{route} ←", [one]) for one in _contents(operation.get("requestBody", {})))
    schemas = document["components"]["schemas"]
    sent = _named([methods for item in document["paths"].values() for methods in _bodies(item)], schemas)
    for name, schema in schemas.items():
        yield from _fields(name, schema if name in sent else {**schema, "required": []})


def _bodies(item: dict[str, Any]) -> list[Any]:
    return [operation["requestBody"] for operation in item.values() if "requestBody" in operation]


def _named(found: Any, schemas: dict[str, Any]) -> set[str]:
    """Return the names of all schemas that a part of the API document refers to, directly or through other schemas."""
    names: set[str] = set()
    while new := set(re.findall(r'"#/components/schemas/(\w+)"', json.dumps(found))) - names:
        names |= new
        found = [schemas[name] for name in new]
    return names


def _contents(message: dict[str, Any]) -> list[str]:
    return [f"{media}={kind}" for media, one in message.get("content", {}).items() for kind in _kinds(one["schema"])]


def deployment_file() -> Words:
    """Yield the fields of the deployment file with their types."""
    schema = spec.json_schema()
    yield from _fields("file", schema)
    for name, below in schema.get("$defs", {}).items():
        yield from _fields(name, below)


def _fields(name: str, schema: dict[str, Any]) -> Words:
    required = schema.get("required", ())
    yield name, [f"{field}!" if field in required else field for field in schema.get("properties", {})]
    for field, below in schema.get("properties", {}).items():
        yield f"{name}.{field}", _kinds(below)
        yield from _fields(f"{name}.{field}", below)
    for key in ("items", "additionalProperties"):
        if isinstance(below := schema.get(key), dict):
            yield f"{name}.*", _kinds(below)
            yield from _fields(f"{name}.*", below)
    for below in (*schema.get("anyOf", ()), *schema.get("oneOf", ())):
        yield from _fields(name, below)


def _kinds(schema: dict[str, Any]) -> list[str]:
    """Return the types and constants that a value may have."""
    if several := [*schema.get("anyOf", ()), *schema.get("oneOf", ())]:
        return [kind for one in several for kind in _kinds(one)]
    if "$ref" in schema:
        return [schema["$ref"].rpartition("/")[2]]
    if "enum" in schema:
        return [json.dumps(value) for value in schema["enum"]]
    kinds = schema.get("type", "any")
    return [kinds] if isinstance(kinds, str) else kinds


def codes() -> Words:
    """Yield the codes of errors with their HTTP status."""
    kinds = [errors.ZlayerError]
    for kind in kinds:
        kinds += kind.__subclasses__()
        yield kind.code, [str(next((status for known, status in STATUS_OF if issubclass(kind, known)), 500))]


def python() -> Words:
    """Yield the documented functions and classes with their parameters; positional ones with their position."""
    yield from _name("zlayer.config.SpecLimits", SpecLimits)
    for module in map(importlib.import_module, DOCUMENTED):
        for name in getattr(module, "__all__", None) or _own_names(module):
            if f"{module.__name__}.{name}" not in NEW_NAMES:
                yield from _name(f"{module.__name__}.{name}", getattr(module, name))


def _own_names(module: ModuleType) -> list[str]:
    return [
        name
        for name, value in vars(module).items()
        if name[0] != "_" and not inspect.ismodule(value) and getattr(value, "__module__", None) == module.__name__
    ]


def _name(name: str, value: Any) -> Words:
    yield name, ()
    if isinstance(value, enum.EnumType):
        yield name, value.__members__
    elif callable(value):
        yield name, _params(value)
    if inspect.isclass(value):
        ours = (one for one in reversed(value.__mro__) if one is value or one.__module__.startswith("zlayer."))
        # includes inherited members
        for member, found in {name: one for base in ours for name, one in vars(base).items()}.items():
            if member[0] != "_" and not inspect.ismemberdescriptor(found):  # fields are already listed as parameters
                below = getattr(value, member)
                yield f"{name}.{member}", _params(below) if callable(below) else ()


def _params(function: Any) -> Iterator[str]:
    if isinstance(function, NewType):  # its signature depends on the version of Python
        return
    try:
        params = list(inspect.signature(function).parameters.values())
    except (TypeError, ValueError):  # compiled functions may have no signature
        return
    for place, param in enumerate(params):
        if param.kind in (param.VAR_POSITIONAL, param.VAR_KEYWORD) or param.name == "self":
            continue
        is_placed = param.kind != param.KEYWORD_ONLY
        yield f"{place}:" * is_placed + param.name + "!" * (param.default is param.empty)


def metrics(text: str) -> Surface:
    """Return the metrics of an answer in Prometheus' text format, with their types and labels."""
    found: dict[str, set[str]] = {}
    for family in text_string_to_metric_families(text):
        if family.name.startswith("zlayer_") and not family.name.endswith("_created"):
            found[f"{family.name} {family.type}"] = {label for sample in family.samples for label in sample.labels}
    return {name: " ".join(sorted(labels)) for name, labels in sorted(found.items())}


if __name__ == "__main__":
    json.dump(surface(), sys.stdout, indent=0, ensure_ascii=False)
    print()
