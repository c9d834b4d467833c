"""Checks the limits of a whole deployment (docs/limits.md), which no single field exceeds."""

import zlib

import msgspec

from zlayer.config import StoreLimits
from zlayer.model.deployment import Deployment
from zlayer.spec.mistakes import Report
from zlayer.spec.tables import Draft

_MAX_HOSTS = 5000  # half of the cluster's limit for hosts
_MAX_PAGES_CHARS = 8 << 20  # each endpoint has its own copy of a folder's pages
_MAX_ARGUMENT_BYTES = 128 << 10  # MAX_ARG_STRLEN, see execve(2)
_MAX_STORED_BYTES = StoreLimits().max_value_bytes


def check_totals(services: dict[str, Draft], report: Report) -> bool:
    """Report the endpoint with which the deployment has too many hosts or error pages. Return whether there is none."""
    host_count = page_chars = 0
    for endpoint in (endpoint for service in services.values() for endpoint in service.drafts("endpoints")):
        hosts, pages = endpoint.get("host"), endpoint.get("error_pages")
        host_count += len(hosts) if isinstance(hosts, tuple) else 0
        page_chars += (
            sum(len(page) for page in pages.values() if isinstance(page, str)) if isinstance(pages, dict) else 0
        )
        if host_count > _MAX_HOSTS:
            text = f"with this endpoint the deployment has {host_count} hosts, at most {_MAX_HOSTS} are allowed"
            fix = 'write a wildcard such as "*.example.com", or `tls: on_demand` for the domains of customers'
            report.error(endpoint.index("host"), (*endpoint.path, "host"), text, fix)
            return False
        if page_chars > _MAX_PAGES_CHARS:
            text = f"the error pages of all endpoints have more than {_MAX_PAGES_CHARS} characters"
            report.error(endpoint.index("error_pages"), (*endpoint.path, "error_pages"), text, "make the pages smaller")
            return False
    return True


def check_argument_sizes(deployment: Deployment, report: Report) -> None:
    """Report a variable or an argument with which Linux starts no program."""
    for name, service in deployment.services.items():
        texts = {("env", key): f"{key}={value}" for key, value in service.env.items()}
        words = service.command.words
        texts["command", "args"] = max(words, key=len, default="")
        for place, text in texts.items():
            if (size := len(text.encode())) >= _MAX_ARGUMENT_BYTES:
                problem = f"it has {size} bytes, and Linux allows fewer than {_MAX_ARGUMENT_BYTES}"
                report.error(0, ("services", name, *place), problem, "pass it as a file: `files`")


def check_stored_size(deployment: Deployment, report: Report) -> None:
    """Report a deployment that does not fit into one record of the store, which compresses large ones."""
    encoded = msgspec.json.encode(deployment)
    if len(encoded) > _MAX_STORED_BYTES and (size := len(zlib.compress(encoded, 1))) > _MAX_STORED_BYTES:
        text = f"the deployment has {size} bytes when compressed, at most {_MAX_STORED_BYTES} are allowed"
        report.error(
            0,
            (),
            text,
            "move large `files` and error pages into images, shorten `allow` and `deny`, or split the deployment",
        )
