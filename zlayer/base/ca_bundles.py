"""Which certificate authorities this node trusts as a TLS client: for registries, ACME directories and trace
receivers."""

import functools
import os
import re
import ssl

_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----[^-]+-----END CERTIFICATE-----\n?")


def split_certificates(pem: str) -> list[str]:
    """Split a PEM text into its certificates."""
    return _CERTIFICATE.findall(pem)


def create_tls_context(ca_bundle: str = "", *, ca_pem: str = "") -> ssl.SSLContext:
    """Create a TLS context that trusts the CAs in a PEM file or a PEM text, or the machine's CAs.

    CAs without a key usage are accepted, as other programs do: `openssl req -x509` creates such, and Python 3.13
    refuses them by default. Raises OSError and ssl.SSLError for an unusable file.
    """
    context = ssl.create_default_context(cafile=ca_bundle or None, cadata=ca_pem or None)
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context


@functools.cache
def shared_tls_context() -> ssl.SSLContext:
    """Return the shared TLS context with the machine's CAs, for occasional requests. It takes 2.4 MB once created."""
    return create_tls_context()


def relax_urllib3_checks() -> None:
    """Let urllib3, and so requests, accept the certificates that `create_tls_context` accepts. For child processes
    whose libraries create their own TLS contexts."""
    from urllib3.util import ssl_

    setattr(ssl_, "VERIFY_X509_STRICT", 0)  # noqa: B010  # urllib3 has no setting for it, and does not export the name


def import_aiohttp() -> None:
    """Import aiohttp without loading the machine's CAs: it would load them at import, for clients that name none."""
    before = os.environ.get("SSL_CERT_FILE")  # in place of OpenSSL's own file (X509_get_default_cert_file_env(3))
    os.environ["SSL_CERT_FILE"] = os.devnull
    try:
        import aiohttp  # noqa: F401
    finally:
        del os.environ["SSL_CERT_FILE"]
        if before is not None:
            os.environ["SSL_CERT_FILE"] = before
