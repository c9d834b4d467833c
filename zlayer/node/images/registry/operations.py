"""Requests to registries that bring no image to this node: logins, lists, deletion."""

from functools import partial
from pathlib import Path

from zlayer.base.files import make_folder
from zlayer.config import ImageLimits
from zlayer.errors import InvalidError, PullDeniedError
from zlayer.node.images.documents import Descriptor
from zlayer.node.images.registry.catalogue import Catalogue
from zlayer.node.images.registry.credentials import Credential, Credentials
from zlayer.node.images.registry.responses import NO_ACCESS
from zlayer.node.images.registry.source import RegistrySource
from zlayer.node.images.registry.transport import Transport
from zlayer.node.images.shared_tasks import in_thread
from zlayer.spec import Reference, parse_reference


class Registries:
    """Every method may raise ReferenceInvalidError, InvalidError and ImageError."""

    def __init__(self, transport: Transport, credentials: Credentials, login_folder: Path, limits: ImageLimits) -> None:
        self._transport = transport
        self._credentials = credentials
        self._login_folder = login_folder
        self._limits = limits

    async def check_login(self, registry: str, credential: Credential) -> None:
        """Return if the registry accepts the credential, else raise."""
        try:
            await Catalogue(self._transport, _registry_root(registry), credential).ping()
        except PullDeniedError as exc:
            raise PullDeniedError(
                f"{registry} refuses this login",
                why=exc.why.removesuffix(NO_ACCESS),
                fix="check user name and password; some registries require an access token instead of the password",
            ) from exc

    async def login(self, registry: str, credential: Credential) -> None:
        """Check a credential at its registry, and store it on this node. Raises OSError."""
        await self.check_login(registry, credential)
        await in_thread(partial(make_folder, self._login_folder))
        await self._credentials.login(registry, credential)

    async def tags(self, repository: str, credential: Credential | None = None) -> list[str]:
        """Return the tags of `registry/repository`."""
        return await Catalogue(self._transport, parse_reference(repository), credential).tags()

    async def repositories(self, registry: str) -> list[str]:
        """Return the repositories of a registry, if it lists them."""
        return await Catalogue(self._transport, _registry_root(registry)).repositories()

    async def referrers(self, reference: str) -> list[Descriptor]:
        """Return the artifacts that refer to an image."""
        parsed, digest = await self._resolve(reference)
        return await Catalogue(self._transport, parsed).referrers(digest)

    async def remove(self, reference: str) -> str:
        """Delete an image with all its tags at its registry. Return its digest."""
        parsed, digest = await self._resolve(reference)
        await Catalogue(self._transport, parsed).delete(digest)
        return digest

    async def _resolve(self, reference: str) -> tuple[Reference, str]:
        parsed = parse_reference(reference)
        if parsed.is_local:
            raise InvalidError(f"{reference} is at no registry", fix="host/name:tag")
        return parsed, (await RegistrySource(self._transport, parsed, self._limits).resolve()).digest


def _registry_root(registry: str) -> Reference:
    return Reference(registry=registry, repository="")
