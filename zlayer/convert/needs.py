"""Collects the prerequisites for the first deploy of a converted project."""

from collections.abc import Sequence

import msgspec

from zlayer.convert.service_draft import ServiceDraft


class Needs(msgspec.Struct, frozen=True):
    """The prerequisites. `settings`: values that the node's configuration needs, by setting; flags have no values."""

    settings: dict[str, tuple[str, ...]] = {}
    variables: tuple[str, ...] = ()  # variables that the node's workload.env needs
    images: tuple[tuple[str, str], ...] = ()  # (service, image) of each image that the project builds
    commands: tuple[str, ...] = ()
    gaps: tuple[str, ...] = ()  # fields of the new file that lack values of variables, with the variables' names
    secret_files: dict[str, str] = {}  # the files that some of `commands` store, by the secret's name
    env_files: tuple[str, ...] = ()  # the files with the project's variables
    optional_env_files: tuple[str, ...] = ()  # further ones, with `required: false`
    kept: tuple[str, ...] = ()  # mounted paths and configs that are missing here, whose deployed content stays
    without_image: tuple[str, ...] = ()  # services with neither `image` nor `build`


def needs_of(drafts: Sequence[ServiceDraft]) -> Needs:
    """Return the prerequisites of all services."""
    settings: dict[str, dict[str, None]] = {}
    variables, images, commands = dict[str, None](), dict[str, str](), dict[str, None]()
    for draft in drafts:
        for key, values in draft.settings.items():
            settings.setdefault(key, {}).update(dict.fromkeys(values))
        variables |= dict.fromkeys(draft.unset)
        commands |= dict.fromkeys(draft.commands)
        if draft.context:
            images.setdefault(draft.fields["image"]["name"], draft.old_name)
    return Needs(
        settings={key: tuple(values) for key, values in settings.items()},
        variables=tuple(variables),
        images=tuple((service, image) for image, service in images.items()),
        commands=tuple(commands),
        kept=tuple(dict.fromkeys(path for draft in drafts for path in draft.kept)),
        without_image=tuple(draft.name for draft in drafts if not (draft.get("image") or draft.get("build"))),
        gaps=tuple(gap for draft in drafts for gap in draft.gaps),
        env_files=tuple(dict.fromkeys(path for draft in drafts for path in draft.env_files)),
        optional_env_files=tuple(path for draft in drafts for path in draft.optional_env_files),
        secret_files={name: path for draft in drafts for name, path in draft.secret_files.items()},
    )
