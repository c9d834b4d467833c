"""How an app in Go is built and started."""

import posixpath
import re

from zlayer.convert.apps.findings import COPY, WEB, Declared, Processes, Recipe, Runtime, with_process
from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.errors import InvalidError

_COMPILER = "golang:1-trixie"  # the newest one builds older modules, and has the security fixes


def read(project: Project, declared: Declared) -> Runtime:
    """Return how the app is built and started. Raises InvalidError."""
    module = project.read("go.mod")
    if not (path := find(r'^[ \t]*module\s+"?([^\s"]+)', module)):
        raise InvalidError("go.mod cannot be read", why="it has no line `module NAME`", fix="correct the file")
    mains = sorted({posixpath.dirname(file) or "." for file, _ in project.search(r"^func main\(\)")})
    if len(mains) != 1:
        raise InvalidError(f"the module has {len(mains)} main packages", why=", ".join(mains), fix="write a Dockerfile")
    name = check_plain(posixpath.basename(re.sub(r"/v\d+$", "", path) if mains == ["."] else mains[0]), "go.mod")
    packages = {*re.findall(r"\.\w{2,3}/([\w-]+/[\w-]+)", module)}
    recipe = Recipe(
        base="debian:trixie-slim",
        stage=_write_stage(project, _COMPILER, check_plain(mains[0], "go.mod"), name),
        setup=("COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/", "RUN useradd -m -u 1000 app"),
        after_install=(f"{COPY} . ./", "COPY --from=build /out/ /usr/local/bin/"),
        build=("touch .env",) if "joho/godotenv" in packages else (),  # its examples exit without that file
    )
    return Runtime(
        title="an app in Go (go.mod)",
        packages=packages,
        recipe=recipe,
        port=int(project.find(r'"(?:0\.0\.0\.0)?:(\d{2,5})"') or 8080),
        processes=with_process(_name_program(project, declared.processes, name), WEB, name, "go.mod"),
        env={**declared.env, "GIN_MODE": "release"} if "gin-gonic/gin" in packages else declared.env,
        wanted=declared.wanted,
        storage=declared.storage,
        commands="\n".join(process.command for process in declared.processes.values()),
        has_web_framework=bool(project.locate(r"ListenAndServe|gin-gonic/gin|labstack/echo|gofiber/fiber")),
    )


def _write_stage(project: Project, image: str, main: str, name: str) -> tuple[str, ...]:
    lines = [f"FROM docker.io/library/{image} AS build", "WORKDIR /src"]
    if project.select("go.sum") and not project.match("^vendor/") and "=> ." not in project.read("go.mod"):
        lines += ["COPY go.mod go.sum ./", "RUN go mod download"]
    return (
        *lines,
        "COPY . ./",
        "RUN --mount=type=cache,target=/root/.cache/go-build \\",
        f"    go build -trimpath -tags timetzdata -o /out/{name} {'.' if main == '.' else f'./{main}'}",
        "",
    )


def _name_program(project: Project, processes: Processes, program: str) -> Processes:
    """Each platform has its own path for the program."""
    renamed = dict(processes)
    for name, process in processes.items():
        if process.command.split()[0].removeprefix("./") not in project.match(r"\.sh$"):
            command = re.sub(r"^(go run \S+|(\./|/app/|bin/)\S+)", program, process.command)
            renamed[name] = process._replace(command=command)
    return renamed
