"""Folders as static sites: their images, and the deployment file that `zlayer ship` writes for them."""

import gzip
import os
import random
import shutil
import tarfile
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from zlayer.cli.images.folder_image import list_site, make_image
from zlayer.cli.ship.apps.folder import AppFolder
from zlayer.cli.ship.kinds.kind import Reading
from zlayer.cli.ship.reading import find_file, read_project
from zlayer.cli.ship.static.site_core import find_immutable, find_mistakes, find_unhashed
from zlayer.cli.ship.static.sites import Sites, _list_checked
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.deployment import Deployment, Endpoint, ImageSpec, Service
from zlayer.model.edge.http_rules import BasicAuth
from zlayer.model.edge.static import Static


@pytest.fixture
def project(tmp_path, monkeypatch):
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    return tmp_path / "shop"


PUBLIC = Endpoint(name="web", protocol="http", port=80, expose="public")
LOGIN = BasicAuth(secret="users")


def published(folder, *endpoints, include=()):
    entries = _list_checked(Path(folder), Static(include=include), endpoints or [PUBLIC], Path("zlayer.yaml"), "web")
    return [entry.name for entry in entries]


def write(*names: str):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_bytes(os.fsencode(name))


def source_of(folder: str):
    return read_project(Reading(file=find_file(Path(folder)), find_hosts=lambda _: ["shop.example.com"]))


def layers_of(folder: Path):
    image = make_image(folder, list_site(folder))
    return [blob for blob in image.blobs if blob.digest in image.layers]


def test_the_layer_has_the_published_files_whatever_their_times_and_modes(project):
    names = ["a b/größe.txt", ".well-known/a", f"{'long' * 50}/{'name' * 50}", os.fsdecode(b"latin-\xe4"), "e\u0301"]
    write(*names, ".env", ".git/config", "a b/.DS_Store")
    Path("empty").touch()
    Path("absolute").symlink_to(project / "a b")
    (layer,) = layers_of(project)
    with layer.open() as file, tarfile.open(fileobj=file, mode="r|") as archive:
        found = {one.name: one.linkname or archive.extractfile(one).read() for one in archive if not one.isdir()}
    others = {"site/empty": b"", "site/absolute": "a b", "site/\xe9": "e\u0301"}
    assert found == {f"site/{name}": os.fsencode(name) for name in names} | others
    Path("empty").chmod(0o600)
    os.utime("empty", (5, 5))
    assert layers_of(project)[0].digest == layer.digest


def test_a_large_file_keeps_its_layer_when_pages_change(project):
    write("index.html")
    Path("video.mp4").write_bytes(bytes(9 << 20))
    before = layers_of(project)
    write("about.html")
    assert [old.digest == new.digest for old, new in zip(before, layers_of(project), strict=True)] == [True, False]


@pytest.mark.parametrize("target", ["../secret", "missing", ".env", "link"])
def test_a_link_that_leaves_the_site_is_refused(project, target):
    write("secret", "dist/.env")
    Path("dist/link").symlink_to(target)
    with pytest.raises(InvalidError, match=r"the link .*dist/link cannot be published"):
        list_site(Path("dist"))


def test_a_file_that_changes_is_reported(project):
    write("a")
    (layer,) = layers_of(project)
    Path("a").write_text("longer")
    with pytest.raises(InvalidError, match="has changed while it was read"), layer.open() as file:
        file.read()


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ("assets/index-BxK3_a9c.js assets/index-BxK3_a9c.js.map assets/logo-ab-cdefg.svg", ["/assets"]),
        (
            "static/js/main.3f9a1c07.chunk.js static/css/main.e6c13ad2.css static/logo.png",
            ["/static/css", "/static/js"],
        ),
        ("_next/static/build/_buildManifest.js _next/data/a.json", ["/_next/static"]),
        ("assets/index-BxK3_a9c.js assets/logo.png", []),
        ("js/my-calendar.js js/Carousel.js js/app-20240101.js", []),
        ("photos/IMG-3f9a1c07.jpg", []),
    ],
)
def test_only_folders_with_hashes_are_immutable(names, expected):
    assert find_immutable(names.split()) == expected
    assert find_unhashed(names.split(), expected) == []


def test_a_name_without_a_hash_is_found():
    assert find_unhashed(["assets/logo.png", "assets/3f9a1c07/a.js", "logo.png"], ["/assets"]) == ["assets/logo.png"]


def test_the_file_of_a_built_site_is_beside_its_folder_and_is_used_again(project):
    write("dist/index.html", "dist/assets/index-BxK3_a9c.js")
    source = source_of("dist")
    assert (source.path, source.parse().name, source.compose_files) == (project / "zlayer.yaml", "shop", ())
    expected = Static(folder="./dist", fallback="/index.html", immutable=("/assets",))
    assert source.parse().services["web"].static == expected
    source.path.write_text(source.text)
    assert source_of("dist").made_from is None
    write("out/index.html")
    with pytest.raises(InvalidError, match="does not publish out"):
        source_of("out")


@pytest.mark.parametrize(
    ("site", "others", "expected"),
    [
        ("blog/dist", [], "blog"),
        ("blog/dist/app/browser", [], "blog"),
        ("docs/.vitepress/dist", ["package.json"], "."),
        ("apps/blog/storybook", ["package.json", "apps/blog/package.json"], "apps/blog"),
    ],
)
def test_the_file_is_in_the_folder_of_the_project(project, site, others, expected):
    write(f"{site}/index.html", *others)
    assert source_of(site).path == project / expected / "zlayer.yaml"


@pytest.mark.parametrize("folder", ["../keys", "link"])
def test_a_preview_publishes_no_folder_outside_of_its_repository(project, folder):
    write("../keys/index.html")
    Path("link").symlink_to("../keys")
    web = Service(name="web", image=ImageSpec(name="site"), static=Static(folder=folder))
    preview = Deployment(name="shop-preview-cart", branch="cart", services={"web": web})
    with pytest.raises(InvalidError, match="is outside of the project"):
        Sites(preview, project, project / "zlayer.yaml")
    write("../.git/HEAD")
    assert list(Sites(preview, project, project / "zlayer.yaml").names) == ["web"]


def test_the_file_in_a_plain_site_is_not_published(project):
    write("blog/index.html", "blog/about.html", "blog/menu.js")
    source = source_of("blog")
    assert (source.path, source.parse().services["web"].static) == (project / "blog/zlayer.yaml", Static(folder="."))
    before = Sites(source.parse(), source.folder, source.path).names
    source.path.write_text(source.text)
    assert Sites(source.parse(), source.folder, source.path).names == before


@pytest.mark.parametrize(
    ("names", "fallback"),
    [("index.html google1a2b3c.html app.js", "/index.html"), ("200.html app.js", "/200.html")],
)
def test_an_app_gets_its_fallback(project, names, fallback):
    write(*(f"dist/{name}" for name in names.split()))
    source = source_of("dist")
    assert source.parse().services["web"].static.fallback == fallback


def test_what_is_left_out_or_has_no_effect_is_named_and_no_password_is_published(project, capsys):
    write("dist/index.html", "dist/tags/.net/a.html", "dist/tags/.net/.env", "dist/a/.DS_Store", "dist/.nojekyll")
    Path("dist/_headers").write_text("/a\n  Basic-Auth: ann:hunter2\n  X-Frame-Options: DENY\n")
    Path("dist/_redirects").write_text("/old /new\n/api/* https://api.example.com/:splat 200\n")
    published("dist")
    warnings = capsys.readouterr().err.splitlines()
    for warning, text in zip(warnings, ("[/tags/.net]", "2 of _redirects", "2 of _headers"), strict=True):
        assert text in warning
    entries = _list_checked(Path("dist"), Static(include=("/tags/.net",)), [PUBLIC], Path("zlayer.yaml"), "web")
    assert [entry.name for entry in entries] == [".zlayer-rules", "index.html", "tags/.net/a.html"]
    layer = make_image(Path("dist"), entries).blobs[1]
    with layer.open() as file:
        content = file.read()
    assert b"X-Frame-Options: DENY" in content
    assert "hunter2" not in f"{content} {warnings}"


def test_a_changed_page_of_a_large_site_makes_one_of_many_layers_new(project):
    for number in range(200):
        Path(f"{number}.html").write_bytes(bytes(6000))
    before = {layer.digest for layer in layers_of(project)}
    write("7.html")
    assert (len(before), len(before - {layer.digest for layer in layers_of(project)})) == (16, 1)


def test_source_code_is_not_published(project):
    write("index.html", "package.json", "build/index.html")
    with pytest.raises(InvalidError, match="not a finished site") as refused:
        source_of(".")
    assert "zlayer ship build" in refused.value.fix


def test_a_folder_without_index_needs_a_file(project):
    write("files/a.pdf")
    with pytest.raises(NotFoundError) as refused:
        source_of("files")
    assert "static: FOLDER" in refused.value.fix


def test_source_code_and_settings_without_files_get_warnings() -> None:
    docs = Endpoint(name="web", protocol="http", port=80, path="/docs")
    assert [*find_mistakes(["docs/index.html", "assets/a.js"], Static(immutable=("/assets",)), [docs])] == []
    found = find_mistakes(["index.html", "package.json"], Static(immutable=("/asets",)), [docs])
    for warning, word in zip(found, ("package.json", "/asets", "strip_prefix"), strict=True):
        assert word in warning


SERVERS = {
    "server.js": "const http = require('http')\nhttp.createServer(answer)",
    "api/index.ts": '\ufeffimport express from "express"\r\n',
    "main.go": 'http.ListenAndServe(":80", nil)',
    "main.py": "app = web.Application()",
    "backend/app.py": "app = Flask(__name__)",
    "config.php": "<?php $password = 'a';",
}
PRIVATE_FILES = {
    "deploy.pem": b"-----END CERTIFICATE-----\n-----BEGIN RSA PRIVATE KEY-----",
    "a/b/account.JSON": b'{"private_key": "-----BEGIN PRIVATE KEY-----"}',
    "client.p12": b"\x30\x82\x0a\x01",
    "users.bak": b"SQLite format 3\0",
    "users.db-wal": b"\x37\x7f\x06\x82",
    "shop.sql": b"--\n-- PostgreSQL database dump\n--\n",
    "old/shop.sql": b"/*M!999999\\- enable the sandbox mode */ \n-- MariaDB dump 10.19",
    "prod.env": b"A=b",
    "env.production": b"A=b",
    "terraform.tfstate": b'{"version": 4}',
    "credentials": b"aws_secret_access_key = a",
    "htpasswd": b"ann:$apr1$a",
    "dump.txt": b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;",
    "rows.sql.gz": gzip.compress(b"create table a (n);\ninsert into a values (1);"),
    "shop.db.gz": gzip.compress(b"SQLite format 3\0"),
    "config.php.bak": b"<?php $password = 'a';",
    "windows.env": "A=b".encode("utf-16"),
    "forms/contact.php": b"<?php $password = 'a';",
}


@pytest.mark.parametrize("name", SERVERS)
def test_the_code_of_a_server_stops_each_ship_unless_it_is_included(project, name):
    write("dist/index.html", f"dist/{name}")
    assert name in published("dist")
    Path("dist", name).write_text(SERVERS[name])
    with pytest.raises(InvalidError, match=f"{name} would become public"):
        published("dist")
    assert name in published("dist", include=(f"/{name}",))


def test_the_refusal_of_a_server_names_the_command_that_runs_it(project):
    write("index.html", "requirements.txt")
    Path("app.py").write_text("app = Flask(__name__)")
    with pytest.raises(InvalidError, match=r"type `zlayer ship requirements\.txt` there"):
        published(".")


def test_a_library_that_makes_requests_is_no_server(project):
    write("index.html")
    Path("pdf.js").write_text('const http = require("http");\nhttp.request(url)')
    assert "pdf.js" in published(".")


@pytest.mark.parametrize("name", PRIVATE_FILES)
def test_a_private_file_and_its_links_are_left_out_unless_it_is_included(project, capsys, name):
    write("index.html", name)
    assert (name in published("."), capsys.readouterr().err) == (True, "")
    Path(name).write_bytes(PRIVATE_FILES[name])
    assert name in published(".", include=(f"/{name}",))
    Path("link.txt").symlink_to(name)
    assert published(".") == ["index.html"]
    assert name in capsys.readouterr().err


PAGES = ("index.html", "members.html", "members/a.html", "members/b/index.html.gz", "membership.html")
MEMBERS = {"members/a.html", "members/b/index.html.gz"}


@pytest.mark.parametrize(
    ("file", "text", "left_out"),
    [
        ("_headers", "\ufeff/members/*\r\n  basic-auth: ann:a\r\n", {"members.html", *MEMBERS}),
        ("_headers", "/*\n  A: b\nhttps://example.com/members/:name\n  Basic-Auth: ann:a", MEMBERS),
        ("_headers", "/members/*\n  # Basic-Auth: ann:a", set()),
        ("_redirects", "/members/b/ 200! Role=admin", {"members/b/index.html.gz"}),
        (
            "netlify.toml",
            '[[headers]]\nfor = "/members/:a"\nvalues = {Basic-Auth = "ann:a"}',
            {"members/a.html", "members/b/index.html.gz"},
        ),
        ("netlify.toml", '[[redirects]]\nfrom = "/membership"\nconditions = {Role = ["a"]}', {"membership.html"}),
        ("members/.htaccess", "AuthType Basic\nRequire valid-user", MEMBERS),
        ("members/.htaccess", "<Limit GET POST>\ndeny from all\n</Limit>", MEMBERS),
        (".htaccess", '<IfModule a>\n<FilesMatch "^a\\.">\nRequire all denied\n</FilesMatch>', {"members/a.html"}),
        (".htaccess", "<Files membership.*>\nRequire user ann\n</Files>\nRequire all granted", {"membership.html"}),
        (".htaccess", "RewriteRule ^members/ - [L,F]", MEMBERS),
        (".htaccess", "RewriteCond %{HTTP_USER_AGENT} bot\nRewriteRule .* - [F]", set()),
        (".htaccess", "RewriteCond %{REMOTE_ADDR} !^10\nRewriteRule ^members/ - [F]", MEMBERS),
        (".htaccess", "RewriteCond %{REQUEST_URI} ^/members/\nRewriteRule .* - [F]", MEMBERS),
        ("staticwebapp.config.json", '{"routes": [{"route": "/membership", "allowedRoles": ["a"]}]}', {PAGES[-1]}),
        (".htaccess", "RedirectMatch 404 /members/", MEMBERS),
        (".htaccess", "<LimitExcept GET>\nRequire valid-user\n</LimitExcept>", set()),
    ],
)
def test_pages_whose_login_has_no_effect_are_left_out(project, file, text, left_out):
    write(*PAGES)
    Path(file).write_text(text)
    assert set(PAGES) - set(published(".")) == left_out


@pytest.mark.parametrize(
    ("endpoints", "is_published"),
    [
        ([{"auth": LOGIN}], True),
        ([{}, {"path": "/members", "auth": LOGIN}], True),
        ([{"allow": ("10.0.0.0/8",)}], True),
        ([{"path": "/club", "strip_prefix": True, "auth": LOGIN}], True),
        ([{"path": "/club", "strip_prefix": True}, {"path": "/members", "auth": LOGIN}], False),
        ([{"auth": replace(LOGIN, open_paths=("/members",))}], False),
        ([{"hosts": ("a.test",), "auth": LOGIN}, {"hosts": ("b.test",)}], False),
        ([{"auth": LOGIN}, {"path": "/members"}], False),
    ],
)
def test_such_pages_are_published_behind_the_endpoints_own_login(project, endpoints, is_published):
    write(*PAGES)
    Path("_headers").write_text("/members/*\n  Basic-Auth: ann:a")
    names = published(".", *(replace(PUBLIC, **fields) for fields in endpoints))
    assert [name in names for name in ("members.html", *MEMBERS)] == [is_published] * 3


@pytest.mark.parametrize(("file", "text"), [("_headers", "/*\n Basic-Auth: a:b"), (".htaccess", "#\nRequire user a")])
def test_a_login_without_effect_at_the_start_page_stops_the_ship(project, file, text):
    write(*PAGES)
    Path(file).write_text(text)
    with pytest.raises(InvalidError, match=f"line 2 of {file} restricts the start page"):
        published(".")
    assert "index.html" in published(".", replace(PUBLIC, auth=LOGIN))


KEYS = (
    "-----BEGIN OPENSSH PRIVATE KEY-----\n",
    "-----BEGIN PGP PRIVATE KEY BLOCK-----\n",
    "-----BEGIN EC PARAMETERS-----\nBggq\n-----END EC PARAMETERS-----\n-----BEGIN EC PRIVATE KEY-----\n",
    "Bag Attributes\n    localKeyID: 01\n-----BEGIN PRIVATE KEY-----\n",
    '{\n  "type": "service_account",\n  "private_key": "-----BEGIN PRIVATE KEY-----"\n}',
    "PuTTY-User-Key-File-3: ssh-ed25519\n",
    "# created: today\n# public key: age1\nAGE-SECRET-KEY-1\n",
)


@pytest.mark.parametrize("seed", range(3 * len(KEYS)))
def test_each_key_is_left_out_whatever_its_name_is(project, seed):
    choose, key = random.Random(seed).choice, KEYS[seed % len(KEYS)]
    names = [choose(["", "a/b/"]) + stem + choose(["", ".key.bak", ".txt", " (1)"]) for stem in ("deploy_key", "gh-ci")]
    write("index.html", *names)
    Path("index.html").write_text(f"<p>A key looks like this:<pre>\n{key}")
    for name in names:
        Path(name).write_text(choose(["", "\ufeff", "\n"]) + key, newline=choose(["\n", "\r\n"]))
    assert published(".") == ["index.html"]


def test_a_key_in_json_after_other_text_is_found_for_sites_and_images(project):
    write("index.html")
    for name in ("account.json", "settings.yaml"):
        Path(name).write_text('# production\naccount: {"private_key": "-----BEGIN PRIVATE KEY-----"}')
    no_rules = SimpleNamespace(excludes=lambda _: False)
    assert sorted(AppFolder(project).list_private(no_rules)) == ["account.json", "settings.yaml"]
    assert published(".") == ["index.html"]


def test_a_login_in_a_file_that_cannot_be_parsed_stops_the_ship(project):
    write(*PAGES)
    Path("netlify.toml").write_text('[[headers]\nfor = "/members/*"\nvalues = {Basic-Auth = "ann:a"}')
    with pytest.raises(InvalidError, match="no valid file"):
        published(".")


@pytest.mark.parametrize(("form", "name"), [("gztar", "old.tar.gz"), ("zip", "old.zip")])
def test_an_archive_counts_by_its_files(project, form, name):
    write("dist/index.html", "old/page.html")
    shutil.make_archive("dist/old", form, "old")
    assert name in published("dist")
    Path("old/.env").write_text("A=b")
    shutil.make_archive("dist/old", form, "old")
    assert published("dist") == ["index.html"]


@pytest.mark.parametrize("name", ["env.js", "runtime.env.js", "process.env.html", "env.js.gz", "sql.php.md", "a.zip"])
def test_a_page_or_script_with_such_a_name_is_published(project, name):
    write("index.html")
    Path(name).write_text("window.a = 1 <?php")
    assert name in published(".")
