"""The TLS context of probes, which only ask whether the server at an address answers."""

import functools
import ssl


@functools.cache
def any_certificate() -> ssl.SSLContext:
    """Return a TLS context that accepts every certificate, for connections to an address that identifies the server."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_alpn_protocols(["http/1.1"])
    return context
