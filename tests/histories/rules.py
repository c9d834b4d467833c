"""Runs a history, and checks after each step what zlayer promises about data.

1. Each acknowledged row is in the service, or in a copy that `zlayer volume ls` or `zlayer backup ls` shows, unless its
   only disk is gone. A node that is switched off may never return, so its disk does not count meanwhile.
2. The service has the data that the last successful command reported.
3. At most one server accepts writes.
4. Nothing waits without advice that names a command, and that command works.
5. Nothing done to a preview or a seed changes production's rows; rules 1 and 2 show that none is deleted.
6. A preview has no unmasked row if a job masks them, and starts with data unless `ship` says otherwise. Previews can be
   removed, and then at most one seed is left.
7. No automatic action, such as a roll-back, leaves a service down that ran before it.
8. After a command with exit code 0, the app's own login reads all acknowledged rows.
9. The first advice is a command that a history can type, and no advice starts the service empty while it has a backup.
"""

import asyncio
import re
from collections.abc import Collection, Sequence
from typing import NamedTuple, Protocol

from histories.commands import DEPLOY_AGAIN, UnknownAdviceError, list_advised
from histories.steps import BRANCHES, Step

WORKERS = ("node-2", "node-3", "node-4")
# Production's rows are positive. The job that masks them makes them negative.
PREVIEW_ROW = 0  # what a preview's users write, after they have deleted all other rows
ACKNOWLEDGE_TRIES = 40  # then the database takes no writes
MAX_COMMANDS = 7  # that an operator types until the service runs again


class ViolationError(AssertionError):
    """A rule does not hold."""


class Answer(NamedTuple):
    """How a command ended."""

    is_done: bool
    text: str = ""
    is_refused: bool = False  # the command has certainly changed nothing


class World(Protocol):
    """A server and three workers with the deployment `shop`, and a client that writes numbered rows all the time."""

    acknowledged: set[int]
    written_twice: list[str]  # moments at which two servers accepted writes
    is_masked: bool  # a job prepares the data of previews
    keep_s: float  # the time after which a preview expires

    async def type(self, line: str) -> Answer:
        """Run `zlayer LINE`, and answer its questions with yes. `deploy KIND` deploys the file of that kind, and
        `ship BRANCH` a changed file as a preview. `edit KIND NAME` deploys the file with one more edit, confirms
        nothing, and waits for the result. Later files have what lasts of that edit, unless it was refused."""

    async def cause(self, fault: str, argument: str = "") -> None:
        """Let a fault happen, or end it: `return NODE`, `target well`, `empty disks`. `create other folders`:
        those of all volumes except the database's."""

    async def sleep(self, seconds_s: float) -> None:
        """Let time pass."""

    async def settle(self) -> None:
        """Wait until the service runs, or until nothing more can be expected."""

    async def wait_for_nodes(self, names: Collection[str]) -> None:
        """Wait until these nodes report, and have put their former copies aside, or until that cannot be expected."""

    async def find_nodes(self) -> dict[str, str]:
        """Return the names of the nodes `home` and `standby`, where there are such."""

    def read_time(self) -> str:
        """Return the databases' time, as `--at` reads it."""

    async def find_former(self) -> str:
        """Return the command that brings the newest former copy back; empty: there is none."""

    async def read_service(self) -> set[int] | None:
        """Return the rows of the service; None: it does not run."""

    async def read_as_app(self) -> set[int] | None:
        """Return the rows that the login of the present revision reads; None: it is refused, or no server runs."""

    async def read_shown(self, without: Sequence[str]) -> set[int]:
        """Return the rows of all volumes, copies and backups that zlayer shows, except on these nodes."""

    async def read_disk(self, node: str) -> set[int]:
        """Return all rows on the disk of a node, except in the temporary copy of a proof."""

    async def write_previews(self) -> None:
        """Replace all rows of each running preview by `PREVIEW_ROW`."""

    async def read_previews(self) -> dict[str, set[int]]:
        """Return the rows of each running preview, by its name."""

    async def list_others(self) -> list[str]:
        """Return the deployments and volumes of previews and seeds."""

    async def read_advice(self) -> str:
        """Return what `zlayer status` and `zlayer why shop/db` say."""


class Run:
    """One history in one world. `log` has what happened."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.log: list[str] = []
        self._commands: set[asyncio.Task[None]] = set()
        self._off: dict[str, set[int]] = {}  # nodes without power, with the rows that only they have
        self._cut: set[str] = set()
        self._removed: set[str] = set()
        self._gone: set[int] = set()  # rows whose only disk is gone
        self._backup: tuple[set[int], set[int]] | None = None  # lower and upper bound of the newest backup
        self._moments: dict[str, tuple[set[int], set[int]]] = {}  # the same, by time
        self._former: set[int] | None = None  # rows of the service before the last restore
        self._required: set[int] = set()
        self._forbidden: set[int] = set()
        self._replacing = 0  # number of commands that run and may replace the data
        self._kind = "plain"
        self._steps = 0  # that have begun
        self._is_editing = False
        self._has_edits = False
        self._has_previews = False
        self._has_empty_backup = False
        self._copied: set[str] = set()  # previews that `ship` has reported to have data

    async def play(self, steps: Sequence[Step]) -> None:
        """Raises ViolationError."""
        try:
            for step in steps:
                await self._begin(step)
                await self.world.sleep(step.wait_s)
                await self._check()
            await self._finish()
        finally:
            for task in self._commands:
                task.cancel()
            await asyncio.gather(*self._commands, return_exceptions=True)

    async def _begin(self, step: Step) -> None:
        self._steps += 1
        node = await self._find_node(step.argument)
        if step.action in ("node lost", "node rm"):
            await self._switch_off(node)  # as the command's question demands
        match step.action:
            case "deploy":
                self._kind = step.argument
                self._start(f"deploy {step.argument}")
            case "edit":
                if not self._is_editing:
                    self._is_editing = self._has_edits = True
                    self._commands.add(asyncio.create_task(self._edit(step.argument)))
            case "rollout undo" | "down":
                self._start(f"{step.action} shop")
            case "ship preview" | "down preview" | "renew seed" | "write to previews" | "expire previews":
                await self._use_previews(step)
            case "scale":
                self._start("scale shop/db 1")
            case "stop" | "start" | "restart":
                self._start(f"{step.action} shop/db")
            case "restore --all":
                self._start(step.action)
            case "volume rm":  # without --force, so it is refused while the service is deployed
                if "there is no deployment" not in await self.world.read_advice() and not self._has_typed("down shop"):
                    self._start("volume rm shop/data")
            case "backup":
                self._start("backup create shop/db")
            case "restore" | "restore --undo":
                self._start(step.action.replace("restore", "restore shop/db"))
            case "moment":
                rows, at = await self.world.read_service(), self.world.read_time()
                count = len(self.world.acknowledged)
                for _ in range(ACKNOWLEDGE_TRIES):  # the open write may have committed before `at`
                    if len(self.world.acknowledged) > count:
                        break
                    await self.world.sleep(0.5)
                if rows is not None and not self._replacing:
                    self._moments[at] = rows, set(self.world.acknowledged)
            case "restore --at":
                for at in list(self._moments)[-1:]:
                    self._start(f"restore shop/db --at {at}")
            case "move" | "move --from-standby":
                self._start(step.action.replace("move", f"volume move shop/data {node}"))
            case "move --former":
                if line := await self.world.find_former():
                    self._start(line)
            case "release":
                self._start("volume release shop/data")
            case "node lost":
                self._start(f"node lost {node}")
            case "node rm":
                if not self._removed:  # two workers remain
                    self._start(f"node rm {node} --force")
            case _:
                await self._cause(step, node)

    async def _edit(self, name: str) -> None:
        """Deploy an edit if the service runs. Rules 7 and 8 are checked at once if nothing else happens meanwhile;
        otherwise rule 4 and the end of the history show a service that stays down."""
        try:
            steps, is_calm = self._steps, len(self._commands) == 1 and not (self._off or self._cut)
            if (before := await self.world.read_service()) is None:
                self.log.append(f"the service does not run, so the edit {name} is left out")
                return
            answer = await self._type(f"edit {self._kind} {name}")
            if not is_calm or steps != self._steps:
                return
            rows = await self.world.read_as_app()
            if answer.is_done and steps == self._steps and (rows is None or not before <= rows):
                found = "is refused" if rows is None else f"lacks {_some(before - rows)}"
                raise ViolationError(f"8: the deploy has succeeded, and the app's login {found}")
            await self.world.settle()
            if await self.world.read_service() is None and steps == self._steps:
                raise ViolationError("7: the service ran before the deploy, and its roll-back has left it down")
        finally:
            self._is_editing = False

    async def _use_previews(self, step: Step) -> None:
        self._has_previews, ship, down = True, f"ship {step.argument}", f"down shop-preview-{step.argument}"
        match step.action:
            case "ship preview":
                self._start(ship)
            case "down preview":
                self._start(down)
            case "renew seed":
                self._start(down, "backup create shop/db", ship)
            case "write to previews":
                self.log.append("the previews replace their rows")
                await self.world.write_previews()
            case "expire previews":
                self.log.append("the previews expire")
                await self.world.sleep(self.world.keep_s + 60.0)

    async def _cause(self, step: Step, node: str) -> None:
        match step.action:
            case "power off":
                await self._switch_off(node)
            case "cut":
                self.log.append(f"{node} is cut off")
                self._cut.add(node)
                await self.world.cause("cut", node)
            case "return":
                for name in sorted({*self._off, *self._cut}):
                    await self._bring_back(name)
            case "return without folder":
                await self._switch_off(node)
                self.log.append(f"{node} loses its volumes")
                self._gone |= await self._only_on(node)
                await self.world.cause("lose folders", node)
                await self._bring_back(node)
            case _:
                argument = node if step.action.endswith("fill disk") else step.argument
                self.log.append(f"{step.action} {argument}")
                await self.world.cause(step.action, argument)

    async def _find_node(self, role: str) -> str:
        nodes, present = await self.world.find_nodes(), [name for name in WORKERS if name not in self._removed]
        others = [name for name in present if name not in nodes.values()] or present
        return nodes[role] if nodes.get(role) in present else others[0]

    async def _only_on(self, node: str) -> set[int]:
        return await self.world.read_disk(node) - await self.world.read_shown([*self._off, node])

    async def _switch_off(self, node: str) -> None:
        if node not in self._off:
            self.log.append(f"{node} loses its power")
            await self.world.cause("power off", node)
            self._off[node] = await self._only_on(node)

    async def _bring_back(self, node: str) -> None:
        if node not in self._removed:
            self.log.append(f"{node} is back")
            self._off.pop(node, None)
            self._cut.discard(node)
            await self.world.cause("return", node)

    def _start(self, *lines: str) -> None:
        async def type_all() -> None:
            for line in lines:
                await self._type(line)

        self._commands.add(asyncio.create_task(type_all()))

    async def _type(self, line: str) -> Answer:
        replaces = line.startswith(("restore", "volume release")) or "--from-standby" in line or "--former" in line
        is_alone, before = not self._replacing, await self.world.read_service()
        if line.startswith("node rm"):
            self._removed.add(line.split()[2])
        self._replacing += replaces
        self.log.append(f"$ zlayer {line}")
        self._has_empty_backup |= line.startswith("backup") and not before
        if line.startswith("ship"):  # an earlier preview of this name may have expired
            self._copied.discard(f"shop-preview-{line.split()[1]}")
        try:
            answer = await self.world.type(line)
            self.log.append(f"{line}: {'done' if answer.is_done else answer.text}")
            if line.startswith("backup") and not answer.is_refused:
                is_known = answer.is_done and before is not None and is_alone and not self._replacing
                self._backup = (before or set(), set(self.world.acknowledged)) if is_known else None
            elif replaces and not answer.is_refused:
                await self._note_replacement(line, answer, before if is_alone else None)
            elif line.startswith("ship") and answer.is_done and "copied" in answer.text:
                self._copied.add(f"shop-preview-{line.split()[1]}")
            elif line.startswith("node rm") and answer.is_refused:
                self._removed.discard(line.split()[2])
        finally:
            self._replacing -= replaces
        return answer

    async def _note_replacement(self, line: str, answer: Answer, before: set[int] | None) -> None:
        former, self._former = self._former, None
        self._required, self._forbidden = set(), set()
        if not answer.is_done or before is None or self._replacing > 1:
            return
        if line == "restore shop/db" and self._backup is not None and not self._is_typing("backup"):
            self._required, self._forbidden, self._former = self._backup[0], before - self._backup[1], before
        elif (bounds := self._moments.get(line.removeprefix("restore shop/db --at "))) is not None:
            self._required, self._forbidden, self._former = bounds[0], before - bounds[1], before
        elif line == "restore shop/db --undo" and former is not None:
            self._required = former

    def _has_typed(self, start: str) -> bool:
        return any(entry.startswith(f"$ zlayer {start}") for entry in self.log)

    def _is_typing(self, word: str) -> bool:
        begun = sum(entry.startswith(f"$ zlayer {word}") for entry in self.log)
        return begun > sum(entry.startswith(word) for entry in self.log)

    async def _check(self) -> None:
        for task in [task for task in self._commands if task.done()]:
            self._commands.discard(task)
            task.result()
        if self.world.written_twice:
            raise ViolationError(f"3: two servers accepted writes: {self.world.written_twice[0]}")
        if self._has_previews:
            await self._check_previews()
        if self._replacing:
            return
        expected = self.world.acknowledged - self._gone - {row for rows in self._off.values() for row in rows}
        if lost := expected - await self.world.read_shown([*self._off]):
            raise ViolationError(f"1: acknowledged rows are in no copy that zlayer shows: {_some(lost)}")
        rows = await self.world.read_service()
        if rows is not None and not self._replacing:
            if lacking := self._required - rows:
                raise ViolationError(f"2: the service lacks rows that a command has reported: {_some(lacking)}")
            if extra := self._forbidden & rows:
                raise ViolationError(f"2: the service has rows that a restore has replaced: {_some(extra)}")
            if not self._required:  # no takeover may lose what the service had at the first quiet moment
                self._required = set(sorted(rows)[:1])

    async def _check_previews(self) -> None:
        rows = await self.world.read_shown([*self._off]) | (await self.world.read_service() or set())
        if foreign := {row for row in rows if row <= PREVIEW_ROW}:
            raise ViolationError(f"5: production has rows of a preview or a seed: {_some(foreign)}")
        for name, rows in (await self.world.read_previews()).items():
            if self.world.is_masked and (unmasked := {row for row in rows if row > PREVIEW_ROW}):
                raise ViolationError(f"6: {name} has unmasked rows: {_some(unmasked)}")
            if name in self._copied and not rows and not self._has_empty_backup:
                raise ViolationError(f"6: {name} has no rows, although they were reported as copied")

    async def _remove_previews(self) -> None:
        """Make one more preview, and remove all."""
        for node in sorted(self._removed):  # a kill may have interrupted that, and previews wait for their nodes
            await self.world.type(f"node rm {node} --force")
        answer = await self._type("ship last")
        if not answer.is_done and "zlayer backup create" not in answer.text:
            raise ViolationError(f"6: all faults have ended, and a new preview is refused: {answer.text}")
        await self.world.sleep(10.0)  # time in which the leader's loops must do no damage; no event marks its end
        await self._check()
        for branch in (*BRANCHES, "last"):
            await self._type(f"down shop-preview-{branch}")
        for _ in range(30):
            await self.world.sleep(10.0)
            others = await self.world.list_others()
            if len(others) <= 1 and all(re.fullmatch(r"shop-seed-\w+/data", name) for name in others):
                return await self._check()
        raise ViolationError(f"6: previews and seeds have left {', '.join(others)}")

    async def _finish(self) -> None:
        """End the faults, except that nodes without power stay off, and follow the advice until the service runs."""
        await self.world.cause("target", "well")
        await self.world.cause("empty disks")
        for node in sorted(self._cut - self._off.keys()):
            await self._bring_back(node)
        if len(self._off) > 1:
            await self._bring_back(min(self._off.keys() - self._removed))
        await asyncio.gather(*self._commands)
        await self.world.settle()
        await self._check()
        if "there is no deployment" in await self.world.read_advice():
            await self._type(f"deploy {self._kind}")
            await self.world.settle()
        await self._follow_advice()
        for node in sorted(self._off):
            await self._bring_back(node)
        await self.world.wait_for_nodes(set(WORKERS) - self._removed)
        await self.world.settle()
        await self._check()
        await self._follow_advice()
        if self._has_edits and (rows := await self.world.read_service()) is not None:
            await self._check_login(rows)
        if self._has_previews:
            await self._remove_previews()

    async def _check_login(self, rows: set[int]) -> None:
        for _ in range(5):  # a rollout may still replace the server
            if (found := await self.world.read_as_app()) is not None and rows <= found:
                return
            await self.world.settle()
        raise ViolationError("8: the service runs, and the app's login does not read its rows")

    def _is_restored(self) -> bool:
        return any(line.startswith("restore") and "does not run yet" in line for line in self.log)

    async def _follow_advice(self) -> None:
        refusals, tried, followed = "", set(), dict[str, set[str]]()
        rows = set(self.world.acknowledged)
        is_given_up = self._has_typed("volume release") or self._has_empty_backup
        has_backup = self._backup is not None and not is_given_up
        for _ in range(MAX_COMMANDS):
            if (found := await self.world.read_service()) is not None:
                if has_backup and followed and not found & rows:
                    raise ViolationError("9: the advice has started the service without its rows, despite a backup")
                return
            advice = f"{refusals} {await self.world.read_advice()}"
            self.log.append(f"advice: {advice}")
            lines = [f"deploy {self._kind}" if one == DEPLOY_AGAIN else one for one in read_commands(advice, "shop/db")]
            lines[:0] = ["deploy streaming"] if "deploy the service with `standby: {}`" in advice else []
            # An undo is the user's own action. Its warning says to deploy the newer image again.
            if "later version" in advice and "rollout undo shop: done" in self.log:
                lines.insert(0, f"deploy {self._kind}")
            if "choose a former copy" in advice and (former := await self.world.find_former()):
                lines.append(former)
            # Advice may list several commands, and stay the same until all are typed
            done = followed.setdefault(advice, set())
            untried = [line for line in lines if line not in tried]
            line = next((line for line in untried if line not in done), untried[0] if untried else None)
            if line is None and "mkdir -p" in advice and "mkdir" not in tried and self._is_restored():
                tried.add("mkdir")
                self.log.append("the operator creates the folder of a volume that the backup lacks")
                await self.world.cause("create other folders")
                await self.world.settle()
                continue
            if line is None:
                break
            if line.startswith(("node lost", "node rm")):
                await self._switch_off(line.split()[2])
            answer = await self._type(line)
            refusals, tried = ("", {line}) if answer.is_done else (f"{answer.text} {refusals}", {line, *tried})
            if "is missing" in answer.text:  # the copy no longer counts, so these may work now
                tried -= {"volume release shop/data", "restore --all"}
            if answer.is_done:
                done.add(line)
                await self.world.settle()
            await self._check()
        if await self.world.read_service() is None:
            raise ViolationError("4: the service does not run, and no advice helps")


def read_commands(advice: str, service: str) -> list[str]:
    """Return the commands in an advice about DEPLOYMENT/SERVICE. Raises ViolationError."""
    try:
        return list_advised(advice, service)
    except UnknownAdviceError as exc:
        raise ViolationError(f"9: {exc}") from exc


def is_lasting(name: str) -> bool:
    """Return whether a volume keeps production's rows. A proof's copy is removed when the proof ends."""
    return not is_other(name) and not name.startswith("shop-proof-")


def is_other(name: str) -> bool:
    """Return whether a deployment or a volume is one of a preview or a seed."""
    return name.startswith(("shop-preview-", "shop-seed-"))


def _some(rows: set[int]) -> str:
    return f"{len(rows)} from {min(rows)} to {max(rows)}"
