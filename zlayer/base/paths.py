"""All paths of an instance. Files below `data` survive a reboot, files below `run` do not."""

from pathlib import Path

import msgspec

from zlayer.config import Config

PROGRAMS_FOLDER = Path(__file__).parents[1] / "_bin"  # the executables that setup.py builds from csrc


class Paths(msgspec.Struct, frozen=True):
    """Every path that zlayer reads or writes, derived from three folders of the instance and one that all instances
    share."""

    data: Path
    run: Path
    config: Path
    machine: Path = Path("/run")

    @classmethod
    def of(cls, config: Config) -> "Paths":
        return cls(Path(config.data_dir), Path(config.run_dir), Path(config.config_dir))

    # data: survives a reboot
    @property
    def store(self) -> Path:
        return self.data / "store.sqlite"

    @property
    def member(self) -> Path:
        """This server's etcd member, with the keys that authenticate members, if the cluster has several servers. It
        replaces `store`. Only root may read it."""
        return self.data / "member"

    @property
    def content(self) -> Path:
        """Blobs and references of images."""
        return self.data / "content"

    @property
    def layers(self) -> Path:
        """Unpacked layers, shared read-only."""
        return self.data / "layers"

    @property
    def agent(self) -> Path:
        """The agent's state: last assignments, addresses, node ID."""
        return self.data / "agent"

    @property
    def node_id(self) -> Path:
        """The permanent ID of this node, which allocations refer to."""
        return self.agent / "node_id"

    @property
    def followed(self) -> Path:
        """The cluster, epoch and revision whose orders a worker accepted last."""
        return self.agent / "followed.json"

    @property
    def runtime_choice(self) -> Path:
        """The container runtime that was chosen at the first start."""
        return self.agent / "runtime.json"

    @property
    def address_ranges(self) -> Path:
        """The address ranges of this node's containers and services."""
        return self.agent / "ranges.json"

    @property
    def installation(self) -> Path:
        """The instance and folders that this data folder belongs to."""
        return self.agent / "installation.json"

    @property
    def disks(self) -> Path:
        """The disks that contained services' folders when these services first started."""
        return self.agent / "disks"

    @property
    def first_starts(self) -> Path:
        """The notes of databases whose first start has not finished."""
        return self.agent / "first-starts"

    @property
    def logs(self) -> Path:
        """One folder per allocation, and `past` with the logs of ended attempts by service."""
        return self.data / "logs"

    @property
    def history(self) -> Path:
        """What the machine and each service used in the last week. Can be deleted."""
        return self.data / "history"

    @property
    def log_backlog(self) -> Path:
        """Hard links to the log files that `otlp_logs` has not sent yet, and the positions in them."""
        return self.logs / "unsent"

    @property
    def writes(self) -> Path:
        """Log of all changes made through the API, with their callers."""
        return self.logs / "writes.log"

    @property
    def sign_ins(self) -> Path:
        """Log of the people who signed in at this node's endpoints."""
        return self.logs / "sign-ins.log"

    @property
    def volumes(self) -> Path:
        """Named volumes: DEPLOYMENT/NAME, or DEPLOYMENT/NAME/REPLICA where each replica has its own."""
        return self.data / "volumes"

    @property
    def image_volumes(self) -> Path:
        """Data of replicas that do not run, in volumes that only their images declare:
        DEPLOYMENT/SERVICE/REPLICA.volumes."""
        return self.agent / "allocations" / "kept"

    @property
    def builds(self) -> Path:
        """Layers of earlier builds on a builder node, and the files of the present one. Can be deleted."""
        return self.data / "builds"

    @property
    def writable(self) -> Path:
        """The containers' writable layers, one folder per container; deleted with the container."""
        return self.data / "writable"

    @property
    def sealing_keys(self) -> Path:
        """The keys that encrypt secrets in the store. Only root may read them. Back them up separately from the
        store."""
        return self.data / "identity" / "sealing.keys"

    @property
    def enrolment(self) -> Path:
        """What this machine received when it joined a cluster. Without this file, the node is a server of its own
        cluster. Only root may read it."""
        return self.data / "identity" / "enrolment.json"

    @property
    def joining(self) -> Path:
        """The keys of a machine that is joining, until a server answers."""
        return self.data / "identity" / "joining.json"

    @property
    def node_keys(self) -> Path:
        """A worker's own sealing key. Servers use it to encrypt secrets in the worker's orders."""
        return self.data / "identity" / "node.keys"

    @property
    def mesh_key(self) -> Path:
        """This node's private WireGuard key. Only root may read it."""
        return self.agent / "mesh.key"

    @property
    def layout_version(self) -> Path:
        return self.data / "layout_version"

    @property
    def backups(self) -> Path:
        """Backups of the state, unless the settings name another folder."""
        return self.data / "backups"

    @property
    def backup_cache(self) -> Path:
        """restic's copies of the indexes of its repositories. Can be deleted."""
        return self.data / "backup-cache"

    @property
    def backup_staging(self) -> Path:
        """Copies of volumes while a backup uploads them."""
        return self.data / "backup-staging"

    @property
    def restored(self) -> Path:
        """Marks a state that was restored from a backup, until this node has applied its orders."""
        return self.agent / "restored.json"

    @property
    def repo_image(self) -> Path:
        """The OCI layout with the image of the jobs that deploy from repositories."""
        return self.run / "repo-image"

    @property
    def repo_polls(self) -> Path:
        """Has a folder with the key of each poll of a repository that runs."""
        return self.run / "repo-polls"

    @property
    def later_backups(self) -> Path:
        """Marks a restored state, until the backup targets were searched for backups of data that are newer."""
        return self.agent / "later-backups"

    @property
    def lineage(self) -> Path:
        """Which restores of the state this server has followed, and whether the last one is a rehearsal."""
        return self.agent / "lineage.json"

    # run: created again after a reboot
    @property
    def lock(self) -> Path:
        return self.run / "serve.lock"

    @property
    def socket(self) -> Path:
        return self.run / "zlayer.sock"

    @property
    def boot_id(self) -> Path:
        """The boot ID (proc(5), random/boot_id) when the run folder was created."""
        return self.run / "boot_id"

    @property
    def containers(self) -> Path:
        """One bundle per container."""
        return self.run / "containers"

    @property
    def change_targets(self) -> Path:
        """The backup targets of replicas that upload their changes, with their logins. Only root may read them."""
        return self.run / "change-targets"

    @property
    def oci_state(self) -> Path:
        """`--root` of runc or crun."""
        return self.run / "oci"

    @property
    def netns(self) -> Path:
        """Bind mounts that keep the containers' network namespaces."""
        return self.run / "netns"

    @property
    def network(self) -> Path:
        """The last isolation policy, and the original values of changed sysctls."""
        return self.run / "network"

    @property
    def dataplane(self) -> Path:
        """Control socket, PID and counters of zlayer-dataplane."""
        return self.run / "dataplane"

    @property
    def mesh_state(self) -> Path:
        """The other nodes of the mesh, as the servers last reported them."""
        return self.network / "mesh.json"

    @property
    def mesh_log(self) -> Path:
        """The output of wireguard-go."""
        return self.network / "wireguard-go.log"

    # machine: shared by all instances
    def name_lock(self, instance: str) -> Path:
        """Lock that allows only one process to manage network interfaces, cgroups and tables with this instance's name.
        Deleted at a regular exit."""
        return self.machine / f"zlayer-{instance}.lock"

    # config: files that operators write
    @property
    def workload_env(self) -> Path:
        """The values of `$E:NAME` in deployment files, as lines of `NAME=value`."""
        return self.config / "workload.env"

    @property
    def registry_auth(self) -> Path:
        """Credentials for registries, written by `zlayer login` (containers-auth.json(5))."""
        return self.config / "auth.json"

    @property
    def registry_hosts(self) -> Path:
        """Mirrors, CAs and client certificates of registries: REGISTRY/hosts.toml."""
        return self.config / "certs.d"

    @property
    def image_policy(self) -> Path:
        """Which images need a signature, and whose."""
        return self.config / "image-policy.toml"
