"""Seals and opens the secrets of a repository, and makes its deploy key."""

import os
from pathlib import Path
from typing import Literal

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from msgspec.structs import replace

from zlayer.base.process import network_environment
from zlayer.model.repos.git_core import GitAccess
from zlayer.model.repos.records import RepoRecord
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealed, Sealer
from zlayer.store import Tables

Field = Literal["key", "token", "new_token", "env_file"]
# Of Debian and Ubuntu, and of Fedora and its relatives
_BUNDLES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")


class RepoSecrets:
    """Methods raise SealError."""

    def __init__(self, tables: Tables, sealer: Sealer) -> None:
        self._tables = tables
        self._sealer = sealer

    def seal(self, repo: str, field: Field, text: str) -> Sealed:
        """Encrypt a field of the repository with this ID."""
        return self._sealer.seal(text.encode(), self._place(repo, field))

    def open(self, repo: RepoRecord, field: Field) -> str:
        """Return the text of a field; empty if it has none."""
        sealed: Sealed | None = getattr(repo, field)
        return "" if sealed is None else self._sealer.unseal(sealed, self._place(repo.id, field)).decode()

    def open_access(self, repo: RepoRecord) -> GitAccess:
        """Return what git needs, with this machine's proxies and CAs."""
        return GitAccess(
            url=repo.url,
            known_hosts=repo.known_hosts,
            key=self.open(repo, "key"),
            token=self.open(repo, "new_token") or self.open(repo, "token"),
            authorities=_read_authorities() if repo.url.startswith("https:") else "",
            proxies={name: value for name, value in network_environment().items() if name.upper().endswith("_PROXY")},
        )

    def with_new_token(self, repo: RepoRecord) -> RepoRecord:
        """Return the record with the token that its run has got. An ssh address needs none."""
        if not repo.url.startswith("https:"):
            return replace(repo, token=None, new_token=None)
        if repo.new_token is None:
            return repo
        return replace(repo, token=self.seal(repo.id, "token", self.open(repo, "new_token")), new_token=None)

    def _place(self, repo: str, field: Field) -> str:
        return place_of(self._tables.repos.store_key(repo), field)


def make_deploy_key() -> tuple[str, str]:
    """Return the private and the public part of a new key, in OpenSSH's formats."""
    key = Ed25519PrivateKey.generate()
    private = key.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption())
    public = key.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH)
    return private.decode(), f"{public.decode()} zlayer"


def _read_authorities() -> str:
    paths = (Path(name) for name in (os.environ.get("SSL_CERT_FILE", ""), *_BUNDLES) if name)
    bundle = next((path for path in paths if path.is_file()), None)
    return "" if bundle is None else bundle.read_text(errors="replace")
