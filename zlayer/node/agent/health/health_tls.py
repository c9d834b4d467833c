"""TLS connections to containers for probes. The certificate is not verified: the address identifies the container, and
the probe only asks whether it answers."""

import asyncio
import ssl

from zlayer.base.any_certificate import any_certificate


async def connect_tls(address: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a TLS connection. Raises OSError with a readable reason."""
    try:
        return await asyncio.open_connection(address, port, ssl=any_certificate(), ssl_shutdown_timeout=1.0)
    except ssl.SSLError as exc:
        reason = (exc.reason or str(exc)).replace("_", " ").lower()
        raise OSError(f"the port does not speak TLS ({reason})") from exc
