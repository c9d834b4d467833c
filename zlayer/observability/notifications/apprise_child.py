"""A child process: sends one message by Apprise, or checks an address, and exits.

This is a separate process, because the library takes 44 MiB of memory and half a second to load. The request comes on
standard input, since addresses contain passwords and other processes can read arguments. Exit code 0: the message was
sent, or the address is known, and standard output has the name of the service. Else standard error has the reason.
"""

import logging
import sys

import msgspec
from apprise import Apprise, AppriseAsset, NotifyBase, NotifyFormat, NotifyType, OverflowMode

from zlayer.base.ca_bundles import relax_urllib3_checks
from zlayer.observability.notifications.child_request import ChildRequest

# Without these, receivers show messages from "Apprise", with a picture from its website
ASSET = AppriseAsset(app_id="zlayer", app_desc="zlayer", image_url_mask="", image_url_logo="")


def main() -> int:
    """Carry out the request on standard input, and return the exit code."""
    logging.basicConfig(stream=sys.stderr, level=logging.WARNING, format="%(message)s")
    relax_urllib3_checks()
    request = msgspec.json.decode(sys.stdin.buffer.read(), type=ChildRequest)
    service = Apprise.instantiate(request.address, asset=ASSET)  # None: unknown, or a part is missing
    if not isinstance(service, NotifyBase):
        return 1
    if "overflow=" not in request.address:
        service.overflow_mode = OverflowMode.SPLIT  # else a service may refuse a long message
    sys.stdout.write(str(service.service_name))
    if not request.title:
        return 0
    services = Apprise(service, asset=ASSET)
    kind, text = NotifyType(request.kind), NotifyFormat.TEXT  # text: markup in names is escaped, lines stay lines
    return 0 if services.notify(request.body, request.title, kind, body_format=text) else 1


if __name__ == "__main__":
    sys.exit(main())
