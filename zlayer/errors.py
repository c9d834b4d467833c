"""All errors that a user may see. Each message says what failed, where, why, and what to do next.

`code` never changes after its first release: it is a log field, the problem type of the API and an anchor in
docs/errors.md. `temporary` says whether the same call may succeed later without any action. Code that raises or
forwards an error may set it for one instance. Only `api/problems.py` maps classes to HTTP statuses, and only
`cli/exit.py` to exit codes.
"""

from typing import ClassVar

from zlayer.base.redact import hide_passwords


class ZlayerError(Exception):
    """An error without a more specific code. The message says what failed, where, why, and what to try next."""

    code: ClassVar[str] = "error"
    temporary: bool = False
    epilogue: tuple[str, ...] = ()  # lines that the command line prints after the message

    def __init__(self, what: str, *, where: str = "", why: str = "", fix: str = "") -> None:
        super().__init__(hide_passwords(what))
        self.what = hide_passwords(what)
        self.where = hide_passwords(where)
        self.why = hide_passwords(why)
        self.fix = hide_passwords(fix)

    @property
    def summary(self) -> str:
        """What failed and why, for a record or message that shows `fix` separately."""
        return f"{self.what}: {self.why}" if self.why else self.what

    def __str__(self) -> str:
        text = self.what
        if self.where:
            text += f" ({self.where})"
        if self.why:
            text += f": {self.why}"
        if self.fix:
            text += f". Try: {self.fix}"
        return text


# -- invalid requests --------------------------------------------------------------------------------------------------


class InvalidError(ZlayerError):
    """The request, file or argument is not valid. Nothing was changed."""

    code = "invalid"


class SpecError(InvalidError):
    """A deployment file is not valid. The message lists every mistake with its line and column."""

    code = "spec-invalid"


class NotServedError(InvalidError):
    """The file is valid, but uses a field that this version of zlayer does not support yet."""

    code = "not-served"


class ReferenceInvalidError(InvalidError):
    """The name of an image is not valid. Write it as `[REGISTRY/]NAME[:TAG][@DIGEST]`."""

    code = "reference-invalid"


class NotFoundError(ZlayerError):
    """No object has this name."""

    code = "not-found"


class ConflictError(ZlayerError):
    """Another request changed or claimed the object first."""

    code = "conflict"


class UpgradeNotConfirmedError(ConflictError):
    """The request would change the major version of a PostgreSQL service's data, and does not confirm that. Nothing was
    changed."""

    code = "upgrade-not-confirmed"
    alternatives: tuple[str, ...] = ()  # how to avoid it


class LossNotConfirmedError(ConflictError):
    """The request would destroy data, or start a service without its data, and does not confirm that. Nothing was
    changed."""

    code = "loss-not-confirmed"
    alternatives: tuple[str, ...] = ()  # how to avoid it


class FilesNotKeptError(ConflictError):
    """The revision would delete data that a service with the field `disposable` has written outside its volumes, or
    such a database of an app for whose Dockerfile `zlayer ship` wrote the file. Keep the files in a volume, list them
    in that field, or give them up for one command by `--delete-files PATH`. `--yes` does not apply. Nothing was
    changed."""

    code = "files-not-kept"
    files: tuple[str, ...] = ()  # the paths that a request has to give up
    alternatives: tuple[str, ...] = ()  # the other ways to continue


class UpdateBackupError(ConflictError):
    """A service has `update: {backup: true}`, and the backup before its update has failed, or there is no backup
    target. Nothing was deployed. `--no-backup` goes on without the backup; `--yes` does not."""

    code = "update-backup"


class UpgradeFailedError(ConflictError):
    """The data of a PostgreSQL service could not be changed to another major version. The message states which version
    the service has."""

    code = "upgrade-failed"


class PreconditionFailedError(ConflictError):
    """The header `If-Match` names another revision than the stored one (RFC 9110 §13.1.1). Read the object again before
    changing it."""

    code = "precondition-failed"


class TooLargeError(InvalidError):
    """The request's body or the file exceeds the size limit."""

    code = "too-large"


class ForbiddenError(ZlayerError):
    """The caller is authenticated, but lacks the permission for this request."""

    code = "forbidden"


class UnauthorizedError(ZlayerError):
    """The request has no token, or its token is invalid, expired or revoked."""

    code = "unauthorized"
    has_refused_token: bool = False


class RateLimitedError(ZlayerError):
    """The caller sends too many requests. The header `Retry-After` says how long to wait."""

    code = "rate-limited"
    temporary = True
    retry_after_s: float = 1.0


class TimedOutError(ZlayerError):
    """The condition that the command waited for was not met in time."""

    code = "timed-out"
    temporary = True


# -- the machine or the installation ---------------------------------------------------------------------------------


class HostError(ZlayerError):
    """This machine lacks something that zlayer needs, or refuses it."""

    code = "host"


class MissingToolError(HostError):
    """A required program is not installed."""

    code = "missing-tool"


class PermissionLackingError(HostError):
    """The process lacks a permission on this machine."""

    code = "permission-lacking"


class ConfigError(HostError):
    """A setting, option or environment variable has an invalid value."""

    code = "config-invalid"


class AlreadyRunningError(HostError):
    """Another process already uses this instance of zlayer."""

    code = "already-running"


class FormatTooNewError(HostError):
    """A newer version of zlayer wrote this data. It was left unchanged; install that version to read it."""

    code = "format-too-new"


class NodeStateError(HostError):
    """The node cannot save its state, because its disk is full or broken. Running containers keep running."""

    code = "node-state"
    temporary = True


class ProcessFailedError(HostError):
    """A child process failed or did not exit in time."""

    code = "process-failed"


# -- store -------------------------------------------------------------------------------------------------------------


class StoreError(ZlayerError):
    """The store refused or failed an operation."""

    code = "store"


class StoreUnavailableError(StoreError):
    """The store cannot be read or written at the moment. Running containers are not changed until it is available
    again."""

    code = "store-unavailable"
    temporary = True


class StoreCorruptError(StoreUnavailableError):
    """The store's file is damaged, or is not a store. It was left unchanged."""

    code = "store-corrupt"
    temporary = False


class CompactedError(StoreError):
    """A watch asked for a revision whose history is deleted. List the records again, and watch from the new
    revision."""

    code = "compacted"
    temporary = True


class LeaseExpiredError(StoreError):
    """The lease expired or was revoked."""

    code = "lease-expired"


class RecordUnreadableError(StoreError):
    """A stored record cannot be decoded."""

    code = "record-unreadable"


class BackupBrokenError(InvalidError):
    """The file is not a backup of zlayer's state, or is incomplete. Nothing was changed."""

    code = "backup-broken"


class DataBackupError(ZlayerError):
    """A service's data could not be backed up to a target, or restored from it. Incomplete backups are never listed."""

    code = "data-backup"
    temporary = True
    outcome = ""  # see `Problem.outcome`


class BackupTargetError(DataBackupError):
    """A target for backups does not answer, refuses the credentials, or is full; or restic was killed. Existing backups
    are not damaged."""

    code = "backup-target"


# -- sealed secrets and certificates ---------------------------------------------------------------------------------


class SealError(ZlayerError):
    """A secret could not be encrypted or decrypted."""

    code = "seal"


class SealingKeyMissingError(SealError):
    """This machine does not have the sealing key that encrypted a stored secret."""

    code = "sealing-key-missing"


class SealingKeyUnusableError(SealError):
    """The file of sealing keys cannot be read, is damaged, or is readable by other users."""

    code = "sealing-key-unusable"


class SealBrokenError(SealError):
    """An encrypted secret was modified, damaged, or copied from another place in the store."""

    code = "seal-broken"


class SecretRefusedError(InvalidError):
    """A service names a secret that does not exist, that its deployment may not use, or that cannot be the value of a
    variable."""

    code = "secret-refused"


class CertificateRefusedError(InvalidError):
    """A certificate or its key cannot be used by the proxy."""

    code = "certificate-refused"


class AcmeError(ZlayerError):
    """The certificate authority could not be reached, or answered unexpectedly. The request is repeated
    automatically."""

    code = "acme"
    temporary = True


class AcmeRefusedError(AcmeError):
    """The certificate authority refused the request: it could not validate the host, or does not accept the account."""

    code = "acme-refused"


class AcmeOffError(ZlayerError):
    """Certificates by ACME are disabled: start zlayer with `--acme-agree-terms` to accept the authority's terms."""

    code = "acme-off"


# -- images ------------------------------------------------------------------------------------------------------------


class ImageError(ZlayerError):
    """An image could not be downloaded, stored or unpacked."""

    code = "image"
    temporary = True


class BuildFailedError(ImageError):
    """`zlayer ship` could not build an image. Nothing was deployed."""

    code = "build-failed"
    temporary = False


class ImageNotFoundError(ImageError):
    """The registry or the image folder does not have this image."""

    code = "image-not-found"
    temporary = False


class ImageNotStoredError(ImageError):
    """`pull_policy` is `never`, and the image is not stored on the node."""

    code = "image-not-stored"
    temporary = False


class RegistryUnavailableError(ImageError):
    """The registry does not answer, or answers with a server error."""

    code = "registry-unavailable"
    temporary = True


class PullDeniedError(ImageError):
    """The registry refused the login, or requires one."""

    code = "pull-denied"
    temporary = False


class PullSecretError(ImageError):
    """The service's `pull_secret` does not exist, or belongs to another registry."""

    code = "pull-secret"
    temporary = False


class DigestMismatchError(ImageError):
    """The downloaded data does not have the expected digest or size."""

    code = "digest-mismatch"


class ManifestInvalidError(ImageError):
    """A manifest, index or image configuration violates the OCI image specification."""

    code = "manifest-invalid"
    temporary = False


class SignatureMissingError(ImageError):
    """The image policy requires a signature that the image does not have."""

    code = "signature-missing"
    temporary = False


class LayerRefusedError(ImageError):
    """A layer is not a readable archive, or contains a path outside of the image's root folder."""

    code = "layer-refused"
    temporary = False


# -- runtime, network, data plane ------------------------------------------------------------------------------------


class RuntimeFailedError(ZlayerError):
    """The container runtime failed."""

    code = "runtime"
    temporary = True


class ContainerStartError(RuntimeFailedError):
    """The container could not be created or started."""

    code = "container-start"


class VolumeRefusedError(ContainerStartError):
    """A volume cannot be mounted as the deployment file declares it."""

    code = "volume-refused"
    temporary = False


class UninitializedError(ContainerStartError):
    """The first start of a database did not finish, and zlayer could not set its files aside."""

    code = "uninitialized"
    temporary = False


class DiskMissingError(ContainerStartError):
    """The disk with a service's data is not mounted, or does not answer. The service waits for it."""

    code = "disk-missing"
    temporary = True


class InitFailedError(RuntimeFailedError):
    """An init step failed after all retries, so the service's own process was not started."""

    code = "init-failed"


class RuntimeUnavailableError(RuntimeFailedError):
    """containerd does not answer. Running containers keep running."""

    code = "runtime-unavailable"


class EnvMissingError(RuntimeFailedError):
    """`$E:NAME` refers to a variable that the node does not have. Set it in `workload.env`."""

    code = "env-missing"
    temporary = False


class NetworkError(ZlayerError):
    """Interfaces, routes, addresses or nftables rules could not be configured."""

    code = "network"
    temporary = True


class AddressesExhaustedError(NetworkError):
    """The node has no free address for another container."""

    code = "addresses-exhausted"


class PrefixOverlapError(NetworkError):
    """An address range of zlayer overlaps an existing route of this machine."""

    code = "prefix-overlap"
    temporary = False


class DataPlaneError(ZlayerError):
    """The proxy (`zlayer-dataplane`) could not be started or reached, or did not accept its routing."""

    code = "dataplane"
    temporary = True


class DataPlaneBusyError(DataPlaneError):
    """The proxy is being upgraded, or too many of its former workers still finish open connections."""

    code = "dataplane-busy"


class RoutingRefusedError(DataPlaneError):
    """The proxy refused a new routing, and keeps using the previous one."""

    code = "routing-refused"
    temporary = False


class RoutingSetAsideError(RoutingRefusedError):
    """The proxy's worker refused a routing that its supervisor had accepted: the worker is an older version."""

    code = "routing-set-aside"


class DataPlaneTooOldError(DataPlaneError):
    """The running proxy is too old for this request."""

    code = "dataplane-too-old"
    temporary = False


class NativeError(ZlayerError):
    """A compiled part of zlayer reported an error without a code of its own."""

    code = "native"


# -- the cluster -----------------------------------------------------------------------------------------------------


class TokenInvalidError(InvalidError):
    """The text is not a join token, or is incomplete."""

    code = "token-invalid"


class JoinRefusedError(ForbiddenError):
    """The cluster refused this machine, or the machine cannot join in its current state."""

    code = "join-refused"


# -- api and cli -----------------------------------------------------------------------------------------------------


class DeployFailedError(ZlayerError):
    """The deployment did not become ready, or was rolled back."""

    code = "deploy-failed"


class NoServerError(ZlayerError):
    """This node is a worker. Send the request to a server of the cluster."""

    code = "no-server"


class UnreachableError(ZlayerError):
    """The API does not answer."""

    code = "api-unreachable"
    temporary = True


class UntrustedError(ZlayerError):
    """The node that answered could not prove its identity. Nothing was sent to it."""

    code = "untrusted"
