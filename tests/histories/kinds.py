"""Seeded histories of an app's variables in each kind of project: `python -m histories.kinds FIRST COUNT`.

Senders ship source code, a Dockerfile, a compose file and a deployment file with a registry's image, change from one
kind to another, and pause rollouts. Images are not built. After each command, these rules are checked:

1. Each container has the values that the users have asked for, also inside of other variables.
2. A refused command changes nothing, and names the place or the option.
3. No changed variable continues a paused rollout.
4. No output, event or revision has a value of `zlayer env set`, or a sender's secret.
5. No undo and no colleague's old `.env` brings a replaced key back, except the undo of the revision that replaced it.
"""

import asyncio
import contextlib
import itertools
import json
import logging
import random
import re
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path
from unittest import mock

import yaml
from rig.cli.git import commit_all
from rig.cli.team import Result, Sender, Server

from zlayer.cli.ship.deployment_file import Source
from zlayer.cli.ship.image_builds import ImageBuilds
from zlayer.model.allocation import Allocation
from zlayer.model.orders import NodeOrders
from zlayer.model.workload import select_spec
from zlayer.spec.reference import built_image_name
from zlayer.store import views_of

SERVERS = 2
STEPS = 14
BUILT_KINDS = ("source", "dockerfile", "built compose")
KINDS = (*BUILT_KINDS, "compose", "deployment")
FILES = {
    "source": {"requirements.txt": "flask\n", "app.py": "from flask import Flask\napp = Flask(__name__)\n"},
    "dockerfile": {"Dockerfile": "FROM scratch\nEXPOSE 8080\n"},
    "built compose": {"Dockerfile": "FROM scratch\nEXPOSE 8080\n"},
}
OWN_NAMES = ("SEARCH_KEY", "QUEUE")  # the app reads these itself; a later compose file inserts the first one
DOTENV = ("SMTP_PASSWORD", "STRIPE_SECRET", "HOOK_KEY", "DSN_PASSWORD", "REGION", "DOMAIN")
KEYS = ("SMTP_PASSWORD", "STRIPE_SECRET", "HOOK_KEY", "DSN_PASSWORD", *OWN_NAMES)
INSERTED = (*DOTENV, "LOG_LEVEL", "SENTRY_DSN", "VERBOSE", "PASSED")
ODD_ENDS = ("", "", "", " $$ ${S:x}", "/+=", "\u00e4\"'")
HIDDEN = re.compile(r"(?:stored|password|secret|hook_key)-\d{4}")

Values = Mapping[str, str]
# By service and variable: its text in the compose file, and what Compose makes of that
ENTRIES: dict[tuple[str, str], tuple[str | None, Callable[[Values], str | None]]] = {
    ("web", "MAIL_URL"): ("smtp://shop:${SMTP_PASSWORD}@mail", lambda v: f"smtp://shop:{v['SMTP_PASSWORD']}@mail"),
    ("web", "PAYMENT_KEY"): ("${STRIPE_SECRET:?set it}", lambda v: v["STRIPE_SECRET"]),
    ("web", "AUTH_HEADER"): ("Bearer $HOOK_KEY", lambda v: f"Bearer {v['HOOK_KEY']}"),
    ("web", "MAILER_DSN"): (
        "smtp://a:${DSN_PASSWORD}@$REGION",
        lambda v: f"smtp://a:{v['DSN_PASSWORD']}@{v['REGION']}",
    ),
    ("web", "LOG_LEVEL"): ("${LOG_LEVEL:-info}", lambda v: v.get("LOG_LEVEL") or "info"),
    ("web", "SENTRY_DSN"): ("${SENTRY_DSN-}", lambda v: v.get("SENTRY_DSN", "")),
    ("web", "FLAGS"): ("-q${VERBOSE:+ -v}", lambda v: "-q -v" if v.get("VERBOSE") else "-q"),
    ("web", "PASSED"): (None, lambda v: v.get("PASSED")),
    ("web", "RETURN_TO"): ("${CALLBACK}", lambda v: f"https://{v['DOMAIN']}/cb"),
    ("worker", "LEVEL"): ("${LOG_LEVEL:-${REGION}}", lambda v: v.get("LOG_LEVEL") or v["REGION"]),
    ("worker", "SMTP"): ("$$5:${SMTP_PASSWORD}", lambda v: f"$5:{v['SMTP_PASSWORD']}"),
}


class History:
    """One history. `counts`: its kinds of projects, and how its commands have ended."""

    def __init__(self, server: Server, folder: Path, seed: int) -> None:
        self._server, self._random, self._name = server, random.Random(seed), f"kinds-{folder.name}"
        self._numbers = itertools.count(1000)
        self._laptop = Sender(server, folder / "laptop", self._name)
        self._kind = ""
        self._release = 0
        self._inserts_own_name = False
        self._dotenv = {name: self._new(name) for name in DOTENV}
        self._first_dotenv = dict(self._dotenv)  # a colleague still has it
        self._asked: dict[str, str] = {}  # by `env set`, and not replaced since
        self._named: set[str] = set()  # those of OWN_NAMES that were set with --service
        self._held: set[str] = set()  # the values of KEYS that a container has had
        self._log: list[str] = []
        self.counts: Counter[str] = Counter()

    def run(self) -> None:
        """Raises AssertionError with the number of the rule and the commands' output."""
        anywhere = (self._set_own, self._set_own, self._remove_own, self._change_kind, self._ship_clone, self._pause)
        anywhere += (self._undo_far,)
        in_compose = (self._set_inserted,) * 4 + (self._ship_former, self._ship_new, self._insert_own, self._set_tag)
        in_compose += (self._replace_by_ship,)
        try:
            with mock.patch.object(ImageBuilds, "build_and_send", _name_images):
                self._laptop.write({".gitignore": ".env\n"})
                self._change_kind()
                self._check()
                for _ in range(STEPS):
                    step = self._random.choice(anywhere + in_compose if self._is_compose else anywhere)
                    self._log.append(step.__name__)
                    step()
                    self._check()
        except AssertionError as exc:
            raise AssertionError("\n".join((str(exc), *self._log))) from exc
        self._server.down(self._name)

    @property
    def _is_compose(self) -> bool:
        return self._kind.endswith("compose")

    def _new(self, word: str) -> str:
        return f"{word.lower()}-{next(self._numbers)}"

    def _type(self, *words: str, sender: Sender | None = None, code: int | None = 0) -> Result:
        result = (sender or self._laptop).type(*words)
        self._log.append(f"--- {words}: {result.code}\n{result.said}")
        assert not HIDDEN.search(result.said), "rule 4: output"
        assert code in (None, result.code), f"rule 1: exit code {result.code}"
        return result

    # -- projects ------------------------------------------------------------------------------------------------------

    def _change_kind(self) -> None:
        self._kind = self._random.choice([kind for kind in KINDS if kind != self._kind])
        self.counts[self._kind] += 1
        self._log.append(self._kind)
        former = (path.name for path in self._laptop.path.iterdir() if path.is_file() and path.name != ".gitignore")
        self._laptop.write(dict.fromkeys(former) | FILES.get(self._kind, {}))
        if self._kind in ("source", "dockerfile"):
            self._type("ship", "--detach", "--yes")  # writes zlayer.yaml
        self._ship()

    def _ship(self) -> None:
        """Ship the next release."""
        self._release += 1
        image = f"registry.test/web:{self._release}"
        quick = {"update": {"strategy": "rolling", "min_healthy_time": "0s"}, "stop": {"grace": "0s", "drain": "0s"}}
        web = {**quick, "scale": {"mode": "fixed", "replicas": 3}}
        file = {"version": "v1", "deployment": self._name, "services": {"web": web}}
        if self._is_compose:
            file["compose"] = ["compose.yaml"]
            file["services"]["worker"] = quick
            self._laptop.write({"compose.yaml": self._write_compose(image), ".env": _write_dotenv(self._dotenv)})
        elif self._kind == "deployment":
            web["image"] = {"name": image}
        else:
            file = yaml.safe_load((self._laptop.path / "zlayer.yaml").read_text())
            file["services"]["web"] |= web | {"endpoints": [], "health": {}, "env": {"RELEASE": str(self._release)}}
        self._laptop.write({"zlayer.yaml": json.dumps(file)})
        commit_all(self._laptop.path)
        self._type("ship", "--detach", "--yes")

    def _write_compose(self, image: str) -> str:
        web = {"build": "."} if self._kind in BUILT_KINDS else {"image": image}
        services = {"web": web, "worker": {"image": "registry.test/worker:${TAG:-1}"}}
        for service in services.values():
            service["environment"] = {}
        for (service, key), (text, _) in ENTRIES.items():
            services[service]["environment"][key] = text
        web["environment"]["RELEASE"] = str(self._release)
        if self._inserts_own_name:
            web["environment"]["SEARCH_KEY"] = self._random.choice(("${SEARCH_KEY}", "${SEARCH_KEY:-for-development}"))
        return yaml.safe_dump({"services": services})

    def _ship_clone(self) -> None:
        """CI has no `.env`, and changes nothing."""
        before = self._server.revision(self._name)
        self._type("ship", "--detach", "--yes", sender=self._laptop.clone(self._new("ci")))
        assert self._server.revision(self._name) == before, "rule 1: the same commit"

    def _ship_former(self) -> None:
        """A colleague has the values that `env set` has replaced."""
        colleague = self._laptop.clone(self._new("colleague"))
        former = {name: self._first_dotenv[name] for name in self._asked if name in DOTENV}
        colleague.write({".env": _write_dotenv(self._dotenv | former)})
        self._type("ship", "--detach", "--yes", sender=colleague)

    def _ship_new(self, name: str = "") -> None:
        name = name or self._random.choice(DOTENV)
        self._dotenv[name] = self._new(name)
        self._asked.pop(name, None)
        self._ship()

    def _replace_by_ship(self) -> None:
        """The laptop ships a new key, and a colleague then the former one."""
        name = self._random.choice([name for name in KEYS if name in DOTENV])
        former = self._dotenv[name]
        self._ship_new(name)
        colleague = self._laptop.clone(self._new("colleague"))
        colleague.write({".env": _write_dotenv(self._dotenv | {name: former})})
        result = self._type("ship", "--detach", "--yes", sender=colleague, code=None)
        assert result.code == 0 or "has a former value" in result.said, "rule 2"
        self._check_replaced()
        self.counts["former key"] += 1

    def _undo_far(self) -> None:
        """Return to a version before the last ship, perhaps just after a key was replaced."""
        self._ship()
        self._check()
        shipped = self._server.revision(self._name)
        if self._random.random() < 0.5:
            (self._set_inserted if self._is_compose else self._set_own)()
            self._check()
        earlier = [number for number in self._server.list_revisions(self._name) if number < shipped]
        self._type("rollout", "undo", self._name, "--to", str(self._random.choice(earlier)), "--yes")
        self._check_replaced()
        self._ship()
        self.counts["undone"] += 1

    def _insert_own(self) -> None:
        """A commit names a stored key in the compose file. No `.env` has it."""
        if "SEARCH_KEY" not in self._asked:
            self._set_own("SEARCH_KEY")
        self._inserts_own_name = True
        self._ship()

    # -- variables -----------------------------------------------------------------------------------------------------

    def _set_own(self, name: str = "", code: int = 0) -> None:
        name = name or self._random.choice(OWN_NAMES)
        value = self._new("stored") + self._random.choice(ODD_ENDS)
        words = ("env", "set", self._name, f"{name}={value}")
        is_default = self._kind in BUILT_KINDS or any(
            one in self._asked and one not in self._named for one in OWN_NAMES
        )
        result = self._type(*words, code=None)
        if "add --service" in result.said:
            assert not is_default, "rule 1: web is a default receiver"
            result = self._type(*words, "--service", "web", code=None)
            self._named.add(name)
        assert result.code == code, f"rule {3 if code else 1}: exit code {result.code}"
        self._asked[name] = value
        self.counts["set"] += 1

    def _remove_own(self) -> None:
        if "QUEUE" in self._asked:
            self._type("env", "rm", self._name, "QUEUE")
            del self._asked["QUEUE"]
            self._named.discard("QUEUE")

    def _set_inserted(self) -> None:
        names = self._random.sample(INSERTED, self._random.randint(1, 2))
        values = {name: self._new("stored") + self._random.choice(ODD_ENDS) for name in names}
        values |= {name: "" for name in names if name not in DOTENV and self._random.random() < 0.2}
        self._type("env", "set", self._name, *(f"{name}={value}" for name, value in values.items()))
        self._asked |= values
        self.counts["inserted"] += 1

    def _set_tag(self) -> None:
        before = self._server.revision(self._name), self._server.secrets(self._name)
        said = self._type("env", "set", self._name, "TAG=2", "LOG_LEVEL=never", code=1).said
        assert (self._server.revision(self._name), self._server.secrets(self._name)) == before, "rule 2"
        assert "`image` of worker" in said, "rule 2: the place"
        self.counts["refused"] += 1

    def _pause(self) -> None:
        """Pause a suspect release at its first replica, change a variable, and follow the advice."""
        server, name, before = self._server, self._name, dict(self._asked)
        named = set(self._named)
        good = server.revision(name)
        with self._slow_node():
            self._ship()
            server.call(server.plane.until(lambda: any(one.revision > good for one in self._list_running("web"))))
            self._type("rollout", "pause", f"{name}/web")
        suspect = server.revision(name)
        self._set_own("QUEUE", code=1)
        assert "zlayer rollout resume" in self._log[-1], "rule 3: the pause has ended"
        assert f"{name}/web/" in self._log[-1], "rule 3: the replicas"
        revisions = [one.revision for one in server.read(lambda: self._list_running("web"))]
        assert sum(one <= good for one in revisions) >= 2, f"rule 3: {revisions}"
        assert max(revisions) <= suspect, f"rule 3: {revisions}"
        if self._random.random() < 0.5:
            self._type("rollout", "resume", name)
        else:
            server.call(server.plane.admission.undo(name, to=good))
            self._asked, self._named = before, named
        self._ship()
        self.counts["paused"] += 1

    @contextlib.contextmanager
    def _slow_node(self) -> Iterator[None]:
        """Let the node follow its orders only after the block."""
        agent, is_released = self._server.plane.agent, asyncio.Event()
        obey = agent._obey

        async def obey_later(orders: NodeOrders) -> None:
            await is_released.wait()
            await obey(orders)

        with mock.patch.object(agent, "_obey", obey_later):
            try:
                yield
            finally:
                self._server.read(is_released.set)

    # -- rules ---------------------------------------------------------------------------------------------------------

    def _list_running(self, service: str = "") -> list[Allocation]:
        plane = self._server.plane
        allocations = (view.allocation for view in views_of(plane.cache, plane.tables).values())
        own = (one for one in allocations if one.deployment == self._name and service in ("", one.service))
        return [one for one in own if one.desired == "running" and one.draining_since is None]

    def _list_keys(self) -> set[str]:
        """Return the present values of KEYS, without their odd ends."""
        values = self._dotenv | self._asked
        return {found[0] for name in KEYS if (found := re.match(r"\w+-\d{4}", values.get(name, "")))}

    def _check_replaced(self) -> None:
        revisions = self._server.list_revisions(self._name)
        replaced = self._held - self._list_keys()
        for service in revisions[max(revisions)].spec.services.values():
            env = str(self._server.env_of(service))
            assert not (returned := [key for key in replaced if key in env]), f"rule 5: {service.name} has {returned}"

    def _check(self) -> None:
        self._held |= self._list_keys()
        server, name = self._server, self._name
        server.call(server.plane.until(lambda: server.plane.deployments.get(name).status == "ready"))
        revisions = server.list_revisions(name)
        events = self._laptop.type("events", name).said + self._laptop.type("env", "ls", name).said
        assert not HIDDEN.search(f"{revisions} {events}"), "rule 4"
        current, containers = revisions[max(revisions)].spec.services, server.read(self._list_running)
        assert len(containers) == 3 + self._is_compose, f"rule 1: {len(containers)} containers"
        for one in containers:
            own = revisions[one.revision].spec.services[one.service] if one.revision in revisions else None
            env = server.env_of(select_spec(one.workload, current[one.service], own))
            wanted = self._list_wanted(one.service)
            differences = {key: (env.get(key), value) for key, value in wanted.items() if env.get(key) != value}
            assert not differences, f"rule 1: {one.service} has, and should have: {differences}"

    def _list_wanted(self, service: str) -> dict[str, str | None]:
        """Return the variables of a service; None: it must not have that one."""
        wanted = {name: self._asked.get(name) if service == "web" else None for name in OWN_NAMES}
        if self._is_compose:
            wanted |= dict.fromkeys(INSERTED)
            values = self._dotenv | self._asked
            wanted |= {key: fill(values) for (owner, key), (_, fill) in ENTRIES.items() if owner == service}
        return wanted


def _name_images(_: ImageBuilds, source: Source) -> dict[str, str]:
    spec = source.parse()
    return {
        name: built_image_name(spec.name, name, "sha256:" + "0" * 64)
        for name, one in spec.services.items()
        if one.image.build
    }


def _write_dotenv(values: Values) -> str:
    return "".join(f"{name}={value}\n" for name, value in values.items()) + "CALLBACK=https://${DOMAIN}/cb\n"


def run_on_one_server(seeds: range) -> Counter[str]:
    """Run histories, print those that fail, and return their counts."""
    logging.disable(logging.WARNING)
    counts = Counter[str]()
    with tempfile.TemporaryDirectory(prefix="zt-kinds-") as folder, Server(Path(folder)) as server:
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
    with ProcessPoolExecutor(SERVERS) as pool:
        shares = (range(first + offset, first + count, SERVERS) for offset in range(SERVERS))
        counts = sum(pool.map(run_on_one_server, shares), Counter())
    print(f"{count} histories: {dict(counts)}")
    return int("FAILED histories" in counts)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
