"""Seeded histories in which a laptop, a colleague and CI ship one project: `python -m histories.senders FIRST COUNT`.

After each ship, these rules are checked:

1. What the sender lacks, the server keeps. So the same commit from a fresh clone changes nothing.
2. A ship that is refused or killed changes nothing. Any other makes at most one revision.
3. What changed is what the ship's plan showed.
4. No byte that the app wrote is lost.
5. Nothing from outside the repository is sent without a yes.
6. No ship undoes one that began later.
7. No stored revision and no output has the value of a secret.
8. A project's only sender runs what Docker would run, once it agrees. A missing `.env` and a database's password stay.
9. The app has exactly the variables that `env set` and `env rm` have left, with their values, after every command.
"""

import contextlib
import itertools
import logging
import math
import random
import re
import shutil
import sqlite3
import sys
import tempfile
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from typing import NamedTuple

import msgspec
from rig.cli.git import commit_all, git
from rig.cli.team import IMAGE, SUBMIT, KilledError, Result, Sender, Server

from zlayer.model.security.secrets import SecretRequest
from zlayer.model.workload import fingerprint

PER_SERVER = 20  # histories
SERVERS = 8  # at once: a history takes most of a minute, and mostly waits for rollouts
COMPOSE = """\
services:
  web:
    image: %s
    env_file: web.env
    environment:
      RELEASE: "%s"
      LEVEL: ${LEVEL:-default}
      API_TOKEN: ${API_TOKEN:-for-development}
      DATABASE_URL: postgres://shop:${DB_PASSWORD}@db/shop
      AUTH_HEADER: Bearer ${HOOK_KEY}
    volumes: ["./www:/www:ro", "./data:/data"%s]
"""
AWS = ', "~/.aws:/root/.aws:ro"'
# By source: its plain variable, then its secrets
SOURCES = {".env": ("LEVEL", "API_TOKEN", "DB_PASSWORD", "HOOK_KEY"), "web.env": ("MAIL_HOST", "MAIL_PASSWORD")}
DEFAULTS = {"API_TOKEN": "for-development"}
USES = {"DB_PASSWORD": ("DATABASE_URL", "postgres://shop:%s@db/shop"), "HOOK_KEY": ("AUTH_HEADER", "Bearer %s")}
SECRET = re.compile(r"(?:api_token|db_password|hook_key|mail_password|rotated|stored)-\d+")

STORED = ("STRIPE_KEY", "LOG_LEVEL", "_private")  # variables of `zlayer env`
ODD_ENDS = ("", " ", "\"a\" 'b'", "$HOME ${S:x} $$", "\nline\r\n", "\u00e4\U0001f511", "=#\\")


class State(NamedTuple):
    revision: int
    env: dict[str, str]
    secrets: dict[str, int]
    www: dict[str, str]


class History:
    """One history. `counts`: how its ships have ended."""

    def __init__(self, server: Server, folder: Path, seed: int) -> None:
        self._server, self._random, self._name = server, random.Random(seed), f"shop-{folder.name}"
        self._numbers = itertools.count(1000)
        self._laptop = Sender(server, folder / "laptop", self._name)
        self._open: dict[object, sqlite3.Connection] = {}  # databases, by sender; that of the app under None
        self._rows, self._uploads, self._workload = list[str](), dict[str, str](), ""
        self._replaced, self._tokens = set[str](), set[str]()  # values of API_TOKEN: by `secret set`, and all
        self._agreed: set[Sender] = set()
        self._mounts, self._log = "", list[str]()
        self._is_head_deployed = False
        self._kills_app = seed % 2 == 1
        self._given: set[tuple[Sender, str]] = set()  # the secrets and ignored files that each has sent
        self._stored: dict[str, str] = {}  # the model of rule 9
        self._variables_random = random.Random(f"variables {seed}")
        self.counts: Counter[str] = Counter()

    def run(self) -> None:
        """Raises AssertionError with the number of the rule and the commands' output."""
        edits = (self._commit, self._edit_values, self._edit_values, self._build, self._run_locally, self._write_as_app)
        ships = [self._ship_any, self._ship_any, self._ship_clone, self._ship_killed, self._ship_overlapping]
        ships += [self._ship_in_turn, self._ship_and_go_back, self._ship_after_down]
        try:
            self._start()
            self._ship_changed_database()
            self._ship_alone()
            for ship in self._random.sample(ships, len(ships)):
                for step in (*self._random.choices((*edits, self._set_secret, self._delete_setting), k=2), ship):
                    self._log.append(step.__name__)
                    step()
                    self._change_variables()
            self._ship_copy_and_undo()
        except AssertionError as exc:
            raise AssertionError("\n".join((str(exc), *self._log))) from exc
        finally:
            for database in self._open.values():
                database.close()

    def _new(self, word: str) -> str:
        return f"{word.lower()}-{next(self._numbers)}"

    def _start(self) -> None:
        laptop = self._laptop
        laptop.write({file: "".join(f"{one}={self._new(one)}\n" for one in SOURCES[file]) for file in SOURCES})
        laptop.write({".gitignore": "*.env\n*.ini\nbuild/\n*.db*\n", "compose.yaml": COMPOSE % (IMAGE, "first", "")})
        laptop.write(
            {"www/index.html": "first", "www/build/app.js": "first", "data/seed.txt": "first", "www/a.ini": "first"}
        )
        _open_database(laptop.path / "data").close()
        commit_all(laptop.path)
        laptop.ship()
        self._note_given(laptop)
        commit_all(laptop.path)
        self._colleague, self._is_head_deployed = laptop.clone("colleague"), True
        self._colleague.write({"web.env": self._random.choice([None, "", "MAIL_HOST=own\nMAIL_PASSWORD=\n"])})
        for sender in (laptop, self._colleague):
            sender.write({"../.aws/credentials": f"private-of-{sender.home.name}"})
        self._observe()

    def _person(self) -> Sender:
        return self._random.choice((self._laptop, self._laptop, self._colleague))

    def _commit(self) -> None:
        self._mounts = AWS if self._random.random() < 0.15 else self._mounts
        name = self._random.choice(("www/index.html", "www/docs/a.html", "www/docs/b.html", "data/seed.txt"))
        text = None if "docs" in name and (self._laptop.path / name).exists() else self._new("text")
        self._laptop.write({"compose.yaml": COMPOSE % (IMAGE, self._new("release"), self._mounts), name: text})
        commit_all(self._laptop.path)
        git(self._colleague.path, "pull")
        self._is_head_deployed = False

    def _edit_values(self) -> None:
        sender, file = self._person(), self._random.choice([*SOURCES])
        values, name = _read_values(sender.path / file), self._random.choice(SOURCES[file])
        values[name] = self._random.choice((self._new(name), self._new(name), "", None))
        if file == "web.env":  # without the line, the variable is removed, and a deployer could not bring it back
            values["MAIL_PASSWORD"] = values.get("MAIL_PASSWORD") or ""
        text = "".join(f"{key}={value}\n" for key, value in values.items() if value is not None)
        sender.write({file: self._random.choice((text, text, text, text, "", None))})

    def _build(self) -> None:
        names = self._random.choice(
            (("app.js", "a.js"), ("app.js", "b.js"), ("build.log",), ("../a.ini",), ("../b.ini",))
        )
        self._person().write({f"www/build/{name}": self._new("script") for name in names})

    def _delete_setting(self) -> None:
        self._person().write({self._random.choice(("www/a.ini", "www/b.ini")): None})

    def _run_locally(self) -> None:
        """Start or stop the app on a developer's machine. While it runs, its changes are in the journal."""
        if (sender := self._person()) in self._open:
            self._open.pop(sender).close()
        else:
            self._open[sender] = _open_database(sender.path / "data")
            self._open[sender].execute("insert into note values ('a test')")

    def _write_rows(self) -> None:
        rows = [self._new("row") * 30 for _ in range(40)]
        self._open[None].executemany("insert into note values (?)", [(row,) for row in rows])
        self._rows += rows

    def _write_as_app(self) -> None:
        self._write_rows()
        name = self._random.choice(("seed.txt", *(self._new("upload") for _ in range(4))))
        self._uploads[name] = self._new("content")
        (self._server.volume(self._name, "data") / name).write_text(self._uploads[name])

    def _set_secret(self) -> None:
        server, before = self._server, self._observe()
        self._replaced.add(before.env["API_TOKEN"])
        server.call(server.plane.secrets.put(f"{self._name}-api-token", SecretRequest(text=self._new("rotated"))))
        server.call(server.plane.until(lambda: server.plane.deployments.record(self._name).revision > before.revision))

    def _change_variables(self) -> None:
        """Sometimes set or remove stored variables. Some of these changes are undone, or fail and are rolled back."""
        chosen = self._variables_random
        if chosen.random() < 0.7:
            return
        server, before, former = self._server, self._observe(), dict(self._stored)
        sender, names = chosen.choice((self._laptop, self._colleague)), chosen.sample(STORED, chosen.randint(1, 2))
        if former and chosen.random() < 0.3:
            words = ["rm", self._name, *chosen.sample(sorted(former), 1)]
            del self._stored[words[-1]]
        else:
            values = {name: f"stored-{chosen.randrange(10**6)}{chosen.choice(ODD_ENDS)}" for name in names}
            words = ["set", self._name, "--service", "web", *(f"{name}={value}" for name, value in values.items())]
            self._stored |= values
        result = sender.type("env", *words)
        self._log.append(f"--- {sender.home.name} env {words}: {result.code}\n{result.said}")
        assert (result.code, self._observe().revision) == (0, before.revision + 1), "rule 9: one revision"
        shown = f"{result.said} {sender.type('env', 'ls', self._name).said} {server.list_revisions(self._name)}"
        assert not SECRET.search(shown), "rule 7"
        way_back = chosen.choice(("", "", "undo", "roll back"))
        if way_back:
            self._log.append(way_back)
            self._stored = former
            if way_back == "undo":
                server.call(server.plane.admission.undo(self._name, to=before.revision))
            else:
                server.roll_back(self._name, before.revision)
                self._is_head_deployed = False  # the next deploy ends the state `rolled-back`, with a revision
            assert self._observe().env == before.env, "rule 9: the way back"

    def _clone(self) -> Sender:
        is_deployer = self._random.random() < 0.5
        clone = self._laptop.clone(self._new("ci"), is_deployer=is_deployer)
        clone.write(dict.fromkeys(self._random.sample([*SOURCES], self._random.randrange(3)), ""))
        if self._random.random() < 0.25:  # a CI job without git gets an archive
            shutil.rmtree(clone.path / ".git")
        return clone

    def _ship_changed_database(self) -> None:
        """The app has written only to the journal so far, and the laptop's closed database has none."""
        self._write_rows()
        file = self._laptop.path / "data/app.db"
        seed = file.read_bytes()
        with contextlib.closing(_open_database(file.parent)) as database:
            database.execute("insert into note values ('a test')")
        self._ship(self._laptop, agrees=True)
        file.write_bytes(seed)

    def _ship_alone(self) -> None:
        """The laptop takes back a secret or a file, and then gives it again."""
        laptop, file = self._laptop, self._random.choice([*SOURCES])
        name, text = self._random.choice(SOURCES[file][1:]), (laptop.path / file).read_text()
        (key, form), before = USES.get(name, (name, "%s")), self._observe()
        laptop.write({file: re.sub(f"(?<={name}=).*", "", text), "www/a.ini": None})
        self._ship(laptop, agrees=True)
        wanted = before.env[key] if name == "DB_PASSWORD" else form % DEFAULTS.get(name, "")
        after = self._observe()
        assert (after.env[key], after.www) == (wanted, _read_files(laptop.path / "www")), "rule 8"
        laptop.write({file: text})
        self._ship(laptop)

    def _ship_and_go_back(self) -> None:
        """An operator undoes a ship, or its rollout fails. Then CI ships."""
        server, before, sender = self._server, self._observe(), self._person()
        self._change_level(sender)
        self._ship(sender, agrees=True)
        if self._random.random() < 0.5:
            server.call(server.plane.admission.undo(self._name, to=before.revision))
        else:
            server.roll_back(self._name, before.revision)
        after = self._observe()
        assert (after.env, after.www) == (before.env, before.www), "rule 1: the way back"
        self._ship(self._clone())

    def _ship_in_turn(self) -> None:
        """Two ships overlap, and the first also ends first. The second must not bring back what it has read before."""
        first, server, states = self._person(), self._server, list[State]()

        def hold(request: str) -> None:
            if request == SUBMIT:
                raise KilledError

        def finish_first(request: str) -> None:
            if request == SUBMIT and not states:
                body = msgspec.to_builtins(first.pending) | {"accepts_losses": True}
                assert server.call(server.remote.request(*SUBMIT.split(), body, token=first.token)).status == 201
                states.append(self._observe())

        self._change_level(first)
        self._ship(first, before=hold, agrees=True)
        self._log.append(self._clone().type("ship", "--detach", "--yes", before=finish_first).said)
        self._note_given(first)
        self._is_head_deployed = False
        assert [self._observe().env] == [state.env for state in states], "rule 1: outdated values"

    def _change_level(self, sender: Sender) -> None:
        values = _read_values(sender.path / ".env") | {"LEVEL": self._new("level")}
        sender.write({".env": "".join(f"{key}={value}\n" for key, value in values.items())})

    def _note_given(self, sender: Sender) -> None:
        names = [name for file in SOURCES for name, value in _read_values(sender.path / file).items() if value]
        self._given |= {(sender, name) for name in (*names, *_read_files(sender.path / "www"))}

    def _ship_any(self) -> None:
        self._ship(self._person())

    def _ship_clone(self) -> None:
        before, is_same = self._observe(), self._is_head_deployed
        result = self._ship(self._clone(), self._random.choice(({}, {"API_TOKEN": "", "DB_PASSWORD": ""})))
        assert not is_same or (result.code, self._observe()) == (0, before), "rule 1: the same commit"

    def _ship_after_down(self) -> None:
        if not self._is_head_deployed:
            self._ship(self._clone())
        if not self._is_head_deployed:
            return
        before = self._observe()
        self._server.down(self._name)
        self._log.append(self._clone().ship())
        assert self._observe()._replace(revision=before.revision) == before, "rule 1: after down"

    def _ship_copy_and_undo(self) -> None:
        """Copy production's data to a machine, as `zlayer cp` does, ship it, and go back."""
        self._write_as_app()
        self._open[None].execute("pragma wal_checkpoint(truncate)")
        sender, before, server = self._clone(), self._observe(), self._server
        for name in ("app.db", *self._uploads):
            (sender.path / "data" / name).write_bytes((server.volume(self._name, "data") / name).read_bytes())
        self._ship(sender)
        if self._observe().revision != before.revision:
            server.call(server.plane.admission.undo(self._name, to=before.revision))
            self._observe()

    def _ship_killed(self) -> None:
        left = itertools.count(self._random.randrange(1, 8), -1)

        def kill(request: str) -> None:
            if next(left) <= 0 or request == SUBMIT:
                raise KilledError

        self._ship(self._person(), before=kill)

    def _ship_overlapping(self) -> None:
        first, second = self._random.sample((self._laptop, self._colleague, self._clone()), 2)
        later: list[tuple[Result, State]] = []

        def overtake(request: str) -> None:
            if request == SUBMIT and not later:
                later.append((self._ship(second), self._observe()))

        self._ship(first, before=overtake, later=later)

    def _ship(
        self,
        sender: Sender,
        shell: dict[str, str] | None = None,
        before: Callable[[str], None] = lambda _: None,
        later: list[tuple[Result, State]] | None = None,
        *,
        agrees: bool = False,
    ) -> Result:
        """Ship, and check the rules. `later`: gets the end of a ship that runs during this one."""
        old, yes = self._observe(), ["--yes"] * (agrees or self._random.random() < 0.5)
        self._agreed |= {sender} if yes else set()
        result = sender.type("ship", "--detach", *yes, exported=shell, before=before)
        self._log.append(f"--- {sender.home.name} {yes} {shell}: {result.code}\n{result.said}")
        new = self._observe()
        assert not SECRET.search(f"{result.said} {self._server.list_revisions(self._name)}"), "rule 7"
        assert sender in self._agreed or f"private-of-{sender.home.name}".encode() not in b"".join(sender.bodies), (
            "rule 5"
        )
        if later and later[0][0].code == 0:
            self.counts["overtaken"] += 1
            assert new == later[0][1], "rule 6"
        elif result.code != 0:
            self.counts["killed" if result.code == 137 else "refused"] += 1
            assert new == old, f"rule 2: {old} became {new}"
            assert result.code == 137 or re.search(
                "no change of ./data|without your consent|another checkout", result.said
            ), "rule 1"
        else:
            self.counts["changed" if new != old else "unchanged"] += 1
            removed = "".join(re.findall(r"^removes .*\n", result.said, re.MULTILINE))
            self._check_values(sender, old, new, removed * bool(yes))
            self._check_files(sender, old, new, removed)
            self._note_given(sender)
            self._check_plan(result.said, old, new)
            assert new.revision - old.revision <= 1, "rule 2: several revisions"
            self._is_head_deployed = "no change of ./data" not in result.said
        self._tokens |= {old.env["API_TOKEN"], new.env["API_TOKEN"]}
        return result

    def _check_values(self, sender: Sender, old: State, new: State, removed: str) -> None:
        """`removed`: the lines that name removals to which the sender has agreed."""
        wanted = old.env | {"RELEASE": re.findall('RELEASE: "(.*)"', (sender.path / "compose.yaml").read_text())[0]}
        for file, (plain, *secrets) in SOURCES.items():
            if values := _read_values(sender.path / file):
                wanted[plain] = values.get(plain) or "default" if file == ".env" else values.get(plain)
                for name in (name for name in secrets if values.get(name) and values[name] not in self._replaced):
                    key, form = USES.get(name, (name, "%s"))
                    # After a rotation, a value from before the replaced one may count as replaced, too
                    is_older = self._replaced and values[name] in self._tokens and new.env[key] == old.env[key]
                    wanted[key] = old.env[key] if is_older else form % values[name]
                for name in (name for name in secrets if not values.get(name) and name != "DB_PASSWORD"):
                    if name in removed and (sender, name) in self._given:
                        key, form = USES.get(name, (name, "%s"))
                        wanted[key] = form % DEFAULTS.get(name, "")
        wanted = {key: value for key, value in wanted.items() if value is not None}
        assert new.env == wanted, f"rule 1: {new.env}, not {wanted}"

    def _check_files(self, sender: Sender, old: State, new: State, removed: str) -> None:
        top = sender.path / "www"
        files, taken_back = (
            _read_files(top),
            {one for one in old.www if one in removed and (sender, one) in self._given},
        )
        if not (top / "build/app.js").exists():
            files = {name: text for name, text in old.www.items() if name.startswith("build/")} | files
        files = {
            name: text for name, text in old.www.items() if name.endswith(".ini") and name not in taken_back
        } | files
        assert new.www == files, f"rule 1: {new.www}, not {files}"

    def _check_plan(self, said: str, old: State, new: State) -> None:
        lines = dict(re.findall(r"^changes +(\w+) (.*)", said, re.MULTILINE))
        shown = {kind: {part.split()[0] for part in text.split(", ")} for kind, text in lines.items()}
        plain = {key for key in ("RELEASE", "LEVEL", "MAIL_HOST") if old.env.get(key, "") != new.env.get(key, "")}
        secrets = {name for name in new.secrets if new.secrets[name] != old.secrets.get(name)}
        # A variable that gets or loses its secret changes, too
        emptied = {
            key for key in new.env if bool(SECRET.search(old.env.get(key, ""))) != bool(SECRET.search(new.env[key]))
        }
        if emptied:
            assert plain <= shown.get("variables", set()) <= plain | emptied, "rule 3"
            assert secrets <= shown.get("secrets", set()), "rule 3"
        else:
            assert (shown.get("variables", set()), shown.get("secrets", set())) == (plain, secrets), "rule 3"
        assert old.www == new.www or "./www" in shown.get("files", ()), "rule 3: files"

    def _observe(self) -> State:
        """Replace the app if its revision says so, check its data, and return what it runs with."""
        server, name = self._server, self._name
        service, data = server.service(name), server.volume(name, "data")
        try:
            if fingerprint(service) != self._workload:
                self._workload = fingerprint(service)
                if None in self._open:
                    self._stop_app(data)
                server.provide(name, next(one for one in service.volumes if one.target == "/data"))
                server.wait_for_volume(name, "data")
                self._open[None] = _open_database(data)
            rows = [text for (text,) in self._open[None].execute("select * from note where text != 'a test'")]
        except sqlite3.DatabaseError as exc:
            raise AssertionError(f"rule 4: {exc}") from exc
        assert rows == self._rows, "rule 4: rows"
        assert {file: (data / file).read_text() for file in self._uploads} == self._uploads, "rule 4: files"
        env = server.env(name)
        assert {key: env[key] for key in STORED if key in env} == self._stored, f"rule 9: {env}, not {self._stored}"
        return State(server.revision(name), env, server.secrets(name), server.files(name, "/www"))

    def _stop_app(self, data: Path) -> None:
        """A killed app leaves its newest rows in the journal."""
        left = {path: path.read_bytes() for path in (data / "app.db", data / "app.db-wal") if self._kills_app}
        self._open.pop(None).close()
        for path, content in left.items():
            path.write_bytes(content)


def _open_database(folder: Path) -> sqlite3.Connection:
    database = sqlite3.connect(folder / "app.db", isolation_level=None)
    database.executescript("pragma synchronous=off; pragma journal_mode=wal; create table if not exists note(text)")
    return database


def _read_files(top: Path) -> dict[str, str]:
    return {str(path.relative_to(top)): path.read_text() for path in top.rglob("*") if path.is_file()}


def _read_values(path: Path) -> dict[str, str | None]:
    return dict(line.split("=") for line in path.read_text().split()) if path.exists() else {}


def run_on_one_server(seeds: range) -> Counter[str]:
    """Run histories, print those that fail, and return how their ships have ended."""
    logging.disable(logging.WARNING)
    counts = Counter[str]()
    with tempfile.TemporaryDirectory(prefix="zt-senders-") as folder, Server(Path(folder)) as server:
        for seed in seeds:
            history = History(server, Path(folder, str(seed)), seed)
            try:
                history.run()
            except AssertionError as exc:
                counts["FAILED histories"] += 1
                print(f"seed {seed}: {exc}", flush=True)
            counts += history.counts
    return counts


def main(first: int, count: int) -> int:
    """Run histories on several servers at once."""
    seeds, size = range(first, first + count), max(1, min(PER_SERVER, math.ceil(count / SERVERS)))
    with ProcessPoolExecutor(SERVERS) as pool:
        counts = sum(pool.map(run_on_one_server, (seeds[at : at + size] for at in range(0, count, size))), Counter())
    print(f"{count} histories; ships: {dict(counts)}")
    return int("FAILED histories" in counts)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
