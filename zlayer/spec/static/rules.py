"""Checks a service with `static`: its replicas are a file server that speaks plain HTTP/1.1."""

from zlayer.model.deployment import ImageSpec
from zlayer.model.edge.static import MAX_IMMUTABLE
from zlayer.spec.fields_service import JOB_KINDS
from zlayer.spec.mistakes import Report
from zlayer.spec.shapes import INVALID
from zlayer.spec.tables import Draft

_KERNEL_FOLDERS = ("proc", "sys", "dev")
_ENDPOINT_VALUES = {  # what the file server can answer
    "protocol": ("http", "https"),
    "upstream": ("h1",),
    "proxy_protocol": ("none", "in"),
}


def check_static(service: Draft, report: Report) -> None:
    """Check the service if it has `static`. The image of a folder has no name until the folder is sent."""
    static = service.values.get("static")
    if not isinstance(static, Draft):
        return
    service.filled["image"] = ImageSpec(name="")
    _check_source(service, static, report)
    immutable = static.get("immutable")
    if isinstance(immutable, tuple) and len(immutable) > MAX_IMMUTABLE:
        text = f"found {len(immutable)} folders, at most {MAX_IMMUTABLE} are allowed"
        _report(static, "immutable", text, "write the folder that contains several of them", report)
    if service.child("command").values:
        _report(service, "command", "a service with static runs zlayer's file server", "remove command", report)
    if service.get("rtype") in JOB_KINDS:
        _report(service, "static", "static is only for rtype: service", "remove rtype", report)
    elif service.get("endpoints") == () and not service.has_unknown_keys:
        fix = "add e.g. `endpoints: [{name: web, protocol: https, host: www.example.com, expose: public}]`"
        _report(service, "static", "the site has no endpoint, so no request would reach it", fix, report)
    for endpoint in service.drafts("endpoints"):
        _check_endpoint(endpoint, report)


def _check_source(service: Draft, static: Draft, report: Report) -> None:
    has_folder, has_path = static.is_written("folder"), static.is_written("path")
    if has_folder and has_path:
        text = "expected exactly one of folder path, found folder and path"
        _report(static, "path", text, "remove one of them", report)
    elif has_folder and service.is_written("image"):
        text = "the service has both an image and a folder of this machine"
        fix = "remove image; or, for files of the image, write `static: {path: /app/public}`"
        _report(service, "image", text, fix, report)
    elif has_path and not service.is_written("image") and not service.has_unknown_keys:
        text = "path is a folder of an image, but the service has no image"
        _report(static, "path", text, "add image; or write folder for files of this machine", report)
    elif not has_folder and not has_path and not static.has_unknown_keys:
        text = "expected exactly one of folder path, found none"
        report.error(static.at, static.path, text, "add e.g. `folder: ./dist`")
    elif has_path and static.is_written("include"):
        _report(static, "include", "include is only for folder", "remove include", report)
    elif static.text("path")[1:].partition("/")[0] in _KERNEL_FOLDERS:
        _report(static, "path", "this folder has the kernel's files", "write e.g. `/app/public`", report)


def _check_endpoint(endpoint: Draft, report: Report) -> None:
    for name, allowed in _ENDPOINT_VALUES.items():
        value = endpoint.get(name)
        if value is not INVALID and value not in allowed:
            fix = f"write {' or '.join(allowed)}"
            _report(endpoint, name, f"found {value}, which a static site cannot serve", fix, report)
    if endpoint.get("tls") == "passthrough":
        _report(endpoint, "tls", "found passthrough, which a static site cannot serve", "remove tls", report)


def _report(draft: Draft, name: str, text: str, fix: str, report: Report) -> None:
    report.error(draft.key_index(name), (*draft.path, name), text, fix)
