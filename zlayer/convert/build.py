"""Converts `build` of a compose service to `image.build`, so that `zlayer ship` can build the image."""

import copy
import posixpath
from collections.abc import Sequence

from zlayer.convert.compose_tree import Item
from zlayer.convert.dockerfile import exposed_ports
from zlayer.convert.mounts import Disk
from zlayer.convert.service_draft import ServiceDraft
from zlayer.convert.variables import list_variables

_KNOWN = frozenset({"context", "dockerfile", "target", "args", "secrets"})
_HARMLESS = frozenset({"cache_from", "cache_to", "labels", "no_cache", "platforms", "pull", "tags"})


def add_build(draft: ServiceDraft, disk: Disk) -> None:
    """Set `image.build`, and remember the context and the ports of the Dockerfile."""
    build = draft.get("build")
    if build is None:
        return
    context = build.map["context"].text if "context" in build.map else "."
    draft.context = draft.project.path(context, build)
    file = build.map["dockerfile"].text if "dockerfile" in build.map else "Dockerfile"
    target = build.map.get("target", Item(None)).text
    written = build.map.get("args", Item({})).map
    args = {name: value for name, item in written.items() if (value := _argument(draft, name, item)) is not None}
    raw = disk.read(posixpath.join(draft.context, file)) or b""
    draft.exposed = exposed_ports(raw, args, target)
    unknown = [key for key in build.map if key not in _KNOWN | _HARMLESS and not key.startswith("x-")]
    if unknown or "://" in context or context.startswith("git@"):
        why = f"it has no equivalent of {' '.join(unknown)}" if unknown else "the context is not a folder"
        draft.add_remark(build, "build", f"`zlayer ship` cannot build the image: {why}; build it with docker")
        return
    found: dict[str, object] = {"context": _relative(draft, draft.context)}
    found |= {"file": file} if file != "Dockerfile" else {}
    found |= {"target": target} if target else {}
    found |= {"args": args} if args else {}
    if secrets := _secrets(draft, build):
        found["secrets"] = secrets
    draft.set_field("image.build", found["context"] if len(found) == 1 else found, build)


def share_builds(drafts: Sequence[ServiceDraft]) -> None:
    """Give each service that names the image of another service's build that build, as Compose runs it in both."""
    builds = {_full_name(one): one.fields["image"]["build"] for one in drafts if "build" in one.fields["image"]}
    for draft in drafts if builds else ():
        if draft.get("build") is None and _full_name(draft) in builds:
            draft.fields["image"]["build"] = copy.deepcopy(builds[_full_name(draft)])


def _full_name(draft: ServiceDraft) -> str:
    name = str(draft.fields["image"]["name"]).removeprefix("docker.io/").removeprefix("library/")
    return name.removesuffix(":latest")


def _relative(draft: ServiceDraft, path: str) -> str:
    return posixpath.relpath(path, draft.project.folder)


def _argument(draft: ServiceDraft, name: str, item: Item) -> str | None:
    """Return the value of an argument; None: the Dockerfile's default applies. With `$E:`, the build stops unless the
    variable is set: the running image may have had a value."""
    direct, sources = draft.project.direct, draft.project.sources
    value = draft.project.variables.get(name) if item.value is None else item.text
    unset = (name,) if value is None else item.unset
    if direct is None:
        return f"$E:{(*unset, name)[0]}" if item.is_variable or (item.value is None and not value) else value
    is_unknown = direct.origins is None and draft.name in direct.running_env and sources.dotenv in sources.lacking
    is_unknown = is_unknown and (value is None or item.is_variable)
    needed = [one for one in unset if is_unknown or one in sources.origins.arguments]
    names = [name] if item.value is None else list_variables(item.written)
    draft.arguments += [one for one in names if sources.values.get(one) or one in needed]
    return f"$E:{needed[0]}" if needed else value


def _secrets(draft: ServiceDraft, build: Item) -> dict[str, str]:
    """Return the sources of the build's secrets, which the project declares, by ID."""
    found = {}
    for item in build.map.get("secrets", Item([])).items:
        name = item.map["source"].text if "source" in item.map else item.text
        declared = draft.project.secrets.get(name, Item({})).map
        if "environment" in declared:
            found[name] = f"$E:{declared['environment'].text}"
        elif "file" in declared:
            found[name] = _relative(draft, draft.project.path(declared["file"].text, declared["file"]))
        else:
            draft.add_remark(item, "build.secrets", f"{name} was left out: the project declares no file for it")
    return found
