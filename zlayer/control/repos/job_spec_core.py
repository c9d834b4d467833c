"""The deployment whose one job executes a run. Pure."""

from collections.abc import Sequence
from typing import NamedTuple

from zlayer.control.admission.grants_core import with_consent
from zlayer.model.deployment import (
    Command,
    Deployment,
    ImageSpec,
    Job,
    Network,
    Placement,
    Reserve,
    Resources,
    Service,
    Volume,
)
from zlayer.model.repos.job import CODE_VARIABLE, SOCKET_VARIABLE
from zlayer.model.repos.records import JOB_PREFIX, JOB_SERVICE

NOBODY = 65534
RUN_S = 3600.0  # with the build, the rollout and a person's answers
MEMORY_BYTES = 512 << 20  # git needs much for a repository with large files
RESERVED_BYTES = 128 << 20  # a usual run, so that it fits on a server with 1 GB
_RESERVED_MILLICORES = 10  # a run mostly waits


class JobMachine(NamedTuple):
    """What the job takes from the leader's machine. Its image has no programs."""

    node: str
    image: str
    python: str
    folders: Sequence[str]  # with the system's programs, Python and zlayer
    path: str


def name_job(repo: str, run: int) -> str:
    """Return the name of the deployment. That of an earlier run may still wait for a lost node."""
    return f"{JOB_PREFIX}{repo}-{run}"


def define_job(name: str, machine: JobMachine, socket: str, code: str) -> Deployment:
    """Return the deployment. It has the machine's network, so that it reaches each host that the polls reach."""
    service = Service(
        name=JOB_SERVICE,
        rtype="job",
        image=ImageSpec(name=machine.image),
        command=Command(entrypoint=(machine.python,), args=("-I", "-m", "zlayer.cli.repo.job"), workdir="/"),
        user=f"{NOBODY}:{NOBODY}",
        hostname="zlayer",
        resources=Resources(
            memory_bytes=MEMORY_BYTES,
            reserve=Reserve(memory_bytes=RESERVED_BYTES, cpu_millicores=_RESERVED_MILLICORES),
        ),
        env={SOCKET_VARIABLE: socket, CODE_VARIABLE: code, "PATH": machine.path, "LC_ALL": "C.UTF-8"},
        network=Network(host=True),
        job=Job(keep=1),
        volumes=tuple(Volume(host=folder, target=folder, read_only=True, backup=False) for folder in machine.folders),
        placement=Placement(nodes=(machine.node,)),
    )
    return with_consent(Deployment(name=name, services={JOB_SERVICE: service}))
