"""Connects the leader's loop for repositories to the API and to the node's folders."""

from collections.abc import Awaitable, Callable
from functools import partial

from zlayer.api import ApiMiddleware
from zlayer.api.repos.run_listener import serve_run
from zlayer.base.files import make_folder, remove_tree
from zlayer.control import Admission
from zlayer.control.repos.follower import RepoFollower
from zlayer.control.repos.heads import read_head
from zlayer.control.repos.runs import RunParts, execute_run
from zlayer.daemon.build import Server
from zlayer.model.repos.records import RepoRecord, Trouble
from zlayer.store import Store, Tables


def repo_loop(server: Server, store: Store, api: ApiMiddleware) -> Callable[[], Awaitable[None]]:
    """Return the loop's turn. `store`: the store with the leader's guarded writes."""
    node, tables = server.node, Tables(store)
    admission = Admission(store, tables, server.cache, node.clock, node.config)
    parts = RunParts(
        tables=tables,
        cache=server.cache,
        clock=node.clock,
        admission=admission,
        jobs=server.jobs,
        sealed=server.repos.sealed,
        node=node.record.name,
        image_layout=node.paths.repo_image,
        serve=partial(serve_run, api),
    )

    async def poll(repo: RepoRecord) -> str | Trouble:
        make_folder(node.paths.repo_polls)
        return await read_head(repo, server.repos.sealed.open_access(repo), node.paths.repo_polls, node.record.name)

    async def turn() -> None:
        if node.paths.repo_polls.exists():  # a killed process may have left a key
            remove_tree(node.paths.repo_polls)
        await RepoFollower(tables, server.cache, node.clock, admission, poll, partial(execute_run, parts)).turn()

    return turn
