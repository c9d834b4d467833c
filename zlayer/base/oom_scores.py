"""The order in which the kernel kills processes when memory runs out: the highest `oom_score_adj` first (proc(5)).

The node itself, its proxy, its store and the parents of containers keep the node's score, which its unit sets to -999.
"""

YIELDING = 1000  # proofs, seeds, restored copies, previews, builds, restic and the node's other children
APP = 200
DATA = 0  # services that keep data: a kill costs them a recovery


def with_score(score: int, *argv: str) -> list[str]:
    """Return a command line that sets the score before the program starts, so that all its children have it."""
    return ["/bin/sh", "-c", f'echo {score} 2>/dev/null >/proc/self/oom_score_adj; exec "$@"', "sh", *argv]
