"""How an app in Go is built and started."""

import posixpath
import re

from zlayer.convert.apps.project import COPY, WEB, App, Project, check_plain, find
from zlayer.errors import InvalidError

_LEAST_MINOR = 25  # a newer compiler builds older modules, and has the security fixes


def read_go(project: Project, app: App) -> None:
    """Fill the app. Raises InvalidError."""
    project.load_code(r"\.go$", app)
    module = project.read("go.mod")
    if not (path := find(r'^[ \t]*module\s+"?([^\s"]+)', module)):
        raise InvalidError("go.mod cannot be read", why="it has no line `module NAME`", fix="correct the file")
    mains = sorted({posixpath.dirname(file) or "." for file, _ in project.search(r"^func main\(\)")})
    if len(mains) != 1:
        raise InvalidError(f"the module has {len(mains)} main packages", why=", ".join(mains), fix="write a Dockerfile")
    name = check_plain(posixpath.basename(re.sub(r"/v\d+$", "", path) if mains == ["."] else mains[0]), "go.mod")
    minor = max(_LEAST_MINOR, int(find(r"^go 1\.(\d{1,3})", module) or 0))
    app.packages = {*re.findall(r"\.\w{2,3}/([\w-]+/[\w-]+)", module)}
    app.base, app.title, app.lock = "debian:13-slim", f"an app in Go 1.{minor} (go.mod)", "go.mod"
    app.has_web_framework = bool(project.locate(r"ListenAndServe|gin-gonic/gin|labstack/echo|gofiber/fiber"))
    app.port = int(project.find(r'"(?:0\.0\.0\.0)?:(\d{2,5})"') or 8080)
    has_downloads = project.select("go.sum") and not project.match("^vendor/") and "=> ." not in module
    app.stage = [
        f"FROM docker.io/library/golang:1.{minor} AS build",
        "WORKDIR /src",
        *(["COPY go.mod go.sum ./", "RUN go mod download"] if has_downloads else []),
        "COPY . ./",
        "RUN --mount=type=cache,target=/root/.cache/go-build \\",
        f"    go build -trimpath -tags timetzdata -o /out/{name} ./{check_plain(mains[0], 'go.mod')}".removesuffix(
            "/."
        ),
        "",
    ]
    app.setup = ["COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/", "RUN useradd -m -u 1000 app"]
    app.install = [f"{COPY} . ./", "COPY --from=build /out/ /usr/local/bin/"]
    app.env |= {"GIN_MODE": "release"} if "gin-gonic/gin" in app.packages else {}
    app.build += ["touch .env"] * ("joho/godotenv" in app.packages)  # its examples exit without that file
    for process, command in app.processes.items():  # each platform has its own path for the program
        if command.split()[0].removeprefix("./") not in project.match(r"\.sh$"):
            app.processes[process] = re.sub(r"^(go run \S+|(\./|/app/|bin/)\S+)", name, command)
    app.add_process(WEB, name, "go.mod")
