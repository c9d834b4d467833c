"""Where the values and files of a revision came from, so that a sender who lacks a source keeps what it gave.

The command line writes and reads these records; the server stores them with the revision. A *template* is a
variable's value with `${S:name}` in the place of each secret, or UNKNOWN.
"""

import msgspec

from zlayer.model.security.insertions import Insertions
from zlayer.model.text_references import find_references

UNKNOWN = "${E:_}"  # the template of a confidential value without its own secret, such as a part of a password
BUILT_SERVICES = "*"  # among the receivers of a stored variable: each service with a build, also a new one


class SentPath(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A mounted path. All fields but `image` and `given` are hashes; that of no entries is empty."""

    image: str
    source: str = ""  # the files that git does not ignore, as far as a clone reproduces them
    ignored: str = ""
    empty_folders: str = ""
    checkout: str = ""  # the sender's folder
    added: tuple[str, ...] | None = None  # names of ignored files that joined kept ones; None: nothing was kept
    # Ignored SQLite files of a writable path: content, and its `checkout`; under a second key, the `caller` of a script
    databases: dict[str, tuple[str, str]] = {}
    given: dict[str, tuple[str, ...]] = {}  # by checkout: its ignored files, or the folders that have only those


class Origins(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The sources of a revision. Paths start at the folder of the deployment file."""

    files: dict[str, dict[str, str | None]] = {}  # by `.env` or `env_file`: its templates; None: only the name
    tracked: tuple[str, ...] = ()  # those of `files` that git tracks
    secrets: dict[str, str] = {}  # templates of the secret variables that the compose files insert, also the shell's
    texts: dict[str, str] = {}  # the entries of `env` that have secrets, by a hash of their input without secrets
    omitted: tuple[str, ...] = ()  # those of `secrets` that an earlier `.env` gave, and the last one lacked
    unset: tuple[str, ...] = ()  # variables that had neither a value nor a default
    arguments: tuple[str, ...] = ()  # variables of the shell that gave build arguments
    paths: dict[str, SentPath] = {}  # by `source`
    own_files: tuple[str, ...] = ()  # hashes of the paths of which an environment has got its own version
    contexts: tuple[str, ...] = ()  # hashes of the build contexts outside of the repository, by their paths from it
    compose_file: str = ""
    project: tuple[str, ...] = ()  # hashes of the sender's folder and of the names of its git remotes
    remarks: tuple[str, ...] = ()  # hashes of those that were printed
    givers: dict[str, tuple[str, ...]] = {}  # by `SOURCE:VARIABLE` of a secret: each `CHECKOUT:CALLER` that has sent it
    fetched: tuple[str, ...] = ()  # submodules, and files of Git LFS, that were used with their content
    public: dict[str, tuple[str, ...]] = {}  # by an env file that a build has copied: its variables for the browser
    consents: tuple[str, ...] = ()  # only in a request: hashes of the outside paths that the sender has agreed to send
    insertions: Insertions | None = None  # None: no compose project, or a sender of release 0.6.0 or earlier
    guesses: int = 0  # the edition of the release whose guesses made the deployment; 0: 0.6.0 or earlier, or none
    # The deployment began with a file that `ship` wrote for a Dockerfile. Its built services then lose no database
    # outside of volumes unasked, also without `disposable`
    guards_databases: bool = False
    stated_ports: tuple[int, ...] | None = None  # by the Dockerfile or code from which `ship` wrote the file
    # By service of a compose project: the targets of the named volumes that its deployment file adds. None: unknown
    own_mounts: dict[str, tuple[str, ...]] | None = None

    @property
    def given_secrets(self) -> set[str]:
        """The names of the secrets whose values come from a sender's variables."""
        templates = [*self.secrets.values(), *(one or "" for file in self.files.values() for one in file.values())]
        return {name for one in templates for source, name in find_references(one) if source == "secret"}

    @property
    def fingerprint(self) -> str:
        """A hash of all that a sender can keep."""
        files = {path: values for path, values in self.files.items() if path not in self.tracked}
        ignored = {source: path.ignored for source, path in self.paths.items() if path.ignored}
        return short_hash(files, self.secrets, ignored)


class Sender(msgspec.Struct, frozen=True, kw_only=True):
    """The last deploy or undo that has asked for a revision's spec."""

    began_at: float  # Unix seconds, by a server's clock
    by: str = ""
    note: str = ""
    file: str = ""  # the deployment file or compose file, as the sender has named it; empty: not known


class OriginsView(msgspec.Struct, frozen=True, kw_only=True):
    """What a sender reads before it converts a project."""

    now: float = 0.0  # for `began_at` of the deploy
    edition: int = 0  # of the cluster
    spec: str = ""  # the deployed file without defaults; empty: there is no such deployment
    note: str = ""  # of the last deploy, such as a git commit
    origins: Origins | None = None  # None: the sender of the revision has recorded none
    secrets: tuple[str, ...] = ()  # the names of those that the deployment may use
    rotated: tuple[str, ...] = ()  # those of `secrets` in which an operator has replaced a deploy's value
    may_store_secrets: bool = False
    is_deleted: bool = False  # `spec` and `origins` are those from before `zlayer down`
    caller: str = ""  # a hash of the caller's key or CI rule; empty on the unix socket, whose user many people share
    consents: tuple[str, ...] = ()  # see `RevisionRecord`
    variables: dict[str, tuple[str, ...]] = {}  # those of `zlayer env set`, each with the services that it is for


class SentLayer(msgspec.Struct, frozen=True, kw_only=True):
    """A layer in the image of a mounted path. Names start at that path; folders are left out."""

    digest: str
    size_bytes: int
    files: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()  # further files, which a later layer replaces or removes


def short_hash(*values: object) -> str:
    """Return a hash of values that JSON can express."""
    import hashlib  # slow to import, and each command imports this module

    return hashlib.sha256(msgspec.json.encode(values, order="sorted")).hexdigest()[:20]
