"""Puts the names of images that `zlayer ship` has built in the place of `build`, `static.folder` and `source`."""

from collections.abc import Mapping

import msgspec

from zlayer.errors import InvalidError
from zlayer.model.api import CONVERTED
from zlayer.model.deployment import Deployment, Service
from zlayer.model.edge.static import SITE_PATH
from zlayer.spec.mistakes import Mistake, SpecInvalidError
from zlayer.spec.parse import Parsed
from zlayer.spec.reference import parse_reference


def use_built_images(parsed: Parsed, built: Mapping[str, str]) -> Deployment:
    """Return the deployment without `build` and `static.folder`. `built`: the names of the built images by service.

    A service that is not in `built` keeps the image's own name. Raises SpecInvalidError if the file has mistakes or an
    image without any name, InvalidError for a service that is not built, ReferenceInvalidError.
    """
    deployment = parsed.require()
    built_here = {name for name, service in deployment.services.items() if service.image.build or _has_folder(service)}
    if unknown := sorted(built.keys() - built_here):
        raise InvalidError(f"the file does not build an image for {unknown[0]}", fix="add build to its image")
    services, mistakes = dict(deployment.services), list[Mistake]()
    for name in sorted(built_here):
        service = services[name]
        image = msgspec.structs.replace(service.image, name=built.get(name) or service.image.name, build=None)
        if not image.name:
            mistakes.append(_not_built(parsed, name))
            continue
        parse_reference(image.name)
        if service.static is not None and _has_folder(service):
            static = msgspec.structs.replace(service.static, folder=None, include=(), path=SITE_PATH)
            service = msgspec.structs.replace(service, static=static)
        services[name] = msgspec.structs.replace(service, image=image)
    if mistakes:
        raise SpecInvalidError(tuple(sorted(mistakes, key=lambda mistake: (mistake.line, mistake.column))))
    return msgspec.structs.replace(deployment, services=services)


def use_sent_files(deployment: Deployment, sent: Mapping[str, str]) -> tuple[Deployment, tuple[str, ...]]:
    """Return the deployment with the image of each `source`, and warnings. `sent`: see `DeployRequest`.

    Raises InvalidError for a read-only path that was not sent or an image of another deployment, ReferenceInvalidError.
    """
    services, warnings = dict(deployment.services), dict[str, None]()
    for name, service in deployment.services.items():
        if deployment.branch:
            _refuse_other_files(service, deployment)
        volumes = list(service.volumes)
        for index, volume in enumerate(volumes):
            image = sent.get(volume.source or "", volume.image) or None
            if image and parse_reference(image).deployment != deployment.key:  # its files may contain passwords
                fix = "remove `image`, and deploy in the project's folder"
                raise InvalidError(f"{image} is no image of {deployment.name}", where=volume.source or "", fix=fix)
            if volume.source in sent:
                volumes[index] = msgspec.structs.replace(volume, image=image)
            elif volume.source and not volume.image and not volume.name:
                text, fix = f"the files of {volume.source} were not sent", "zlayer deploy sends them"
                if volume.read_only:
                    raise InvalidError(text, where=f"services.{name}.volumes", fix=fix)
                warnings[f"{text}; {fix}"] = None
        services[name] = msgspec.structs.replace(service, volumes=tuple(volumes))
    return msgspec.structs.replace(deployment, services=services), tuple(warnings)


def _refuse_other_files(service: Service, preview: Deployment) -> None:
    """A preview may run production's images, but not those with its mounted files, which may contain private keys."""
    owner = parse_reference(service.image.name).deployment if service.image.name else ""
    if owner and owner != preview.key and f"/{owner}/files/" in service.image.name:
        what = f"{service.image.name} has mounted files of {owner}, which a preview does not get"
        raise InvalidError(what, where=f"services.{service.name}.image", fix="name another image")


def _has_folder(service: Service) -> bool:
    return service.static is not None and service.static.folder is not None


def _not_built(parsed: Parsed, service: str) -> Mistake:
    assert parsed.draft is not None  # noqa: S101  # a file without mistakes has a draft
    drafts = {draft.path[-1]: draft for draft in parsed.draft.drafts("services")}
    draft, key, text = drafts[service].child("image"), "build", "the image has to be built first"
    if not draft.is_written(key):
        draft, key, text = drafts[service], "static", "the folder has to be sent first"
    fix = f"type: zlayer ship {parsed.report.source.removesuffix(CONVERTED)}"
    return parsed.report.mistake(draft.key_index(key), (*draft.path, key), text, fix)
