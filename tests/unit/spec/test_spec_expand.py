"""Short forms: databases in one line, `$R:`, `${URL:…}`, `${HOST:…}`, `release`, environments."""

import random
import textwrap
from pathlib import Path

import pytest

from zlayer.config import SpecLimits
from zlayer.model.deployment import FixedScale
from zlayer.spec import check_served, dump, dump_short, parse

SHOP = (Path(__file__).parents[3] / "examples/apps/shop/zlayer.yaml").read_text()
WEB = "{name: web, protocol: https, port: 80, expose: public, host: shop.example.com}"


def file(services, rest="", name="shop"):
    """The services start in line 4."""
    indented = textwrap.indent(textwrap.dedent(services).strip(), "  ")
    return f"version: v1\ndeployment: {name}\nservices:\n{indented}\n{rest}"


def parsed(text, environment=""):
    return parse(text, source="f", limits=SpecLimits(), environment=environment)


def read(text, environment=""):
    result = parsed(text, environment)
    assert (result.errors, result.warnings, check_served(result)) == ((), (), ((), ()))
    return result.require()


def waits(service):
    return {one.service: one.condition for one in service.depends}


def test_nine_lines_are_an_app_with_a_database_and_a_migration():
    shop = read(SHOP)
    web, job, db = (shop.services[name] for name in ("web", "web-release", "db"))
    assert web.env == {
        "DATABASE_URL": "postgres://shop:${S:shop/db}@db:5432/shop",
        "DJANGO_ALLOWED_HOSTS": "shop.example.com",
        "DJANGO_SECRET_KEY": "$S:shop/secret-key",
    }
    assert shop.generated == ("shop/db", "shop/secret-key") == tuple(sorted(web.secret_places))
    assert (waits(web), waits(job)) == ({"db": "ready", "web-release": "completed"}, {"db": "ready"})
    assert (job.rtype, job.command.args) == ("job", ("python", "manage.py", "migrate"))
    assert (job.env, job.image) == (web.env, web.image)
    assert (db.image.name, db.env["POSTGRES_PASSWORD"], db.backup.schedule) == ("postgres:17", "$S:shop/db", "daily")
    assert [(one.port, one.expose) for one in db.endpoints] == [(5432, "internal")]


@pytest.mark.parametrize(
    ("line", "image", "url", "folder"),
    [
        ("postgres: 17-alpine", "postgres:17-alpine", "postgres://shop:P@db:5432/shop", "/var/lib/postgresql/data"),
        ("postgres: 18.10", "postgres:18.10", "postgres://shop:P@db:5432/shop", "/var/lib/postgresql"),
        ("mysql: 8.0", "mysql:8.0", "mysql://shop:P@db:3306/shop", "/var/lib/mysql"),
        ("mariadb: '11'", "mariadb:11", "mysql://shop:P@db:3306/shop", "/var/lib/mysql"),
        ("redis: 7", "redis:7", "redis://default:P@db:6379/0", "/data"),
    ],
)
def test_each_database_has_its_image_url_and_volume(line, image, url, folder):
    services = read(file(f'db: {{{line}}}\nweb: {{image: {{name: a}}, env: {{U: "${{URL:db}}"}}}}')).services
    assert (services["db"].image.name, services["web"].env["U"]) == (image, url.replace("P", "${S:shop/db}"))
    assert [(one.name, one.target) for one in services["db"].volumes] == [("db", folder)]


def test_written_fields_take_precedence_and_keep_the_volume():
    shop = read(
        file("""
        db:
          postgres: 17
          image: {name: "pgvector/pgvector:0.8.0-pg17"}
          env: {POSTGRES_USER: "a b", POSTGRES_PASSWORD: $S:mine}
          volumes: [{host: /srv/init, target: /docker-entrypoint-initdb.d, read_only: true}]
          health: {check: {type: tcp}}
        old: {postgres: 17, volumes: [{name: data, target: /var/lib/postgresql/data}]}
        web: {image: {name: a}, env: {U: "${URL:db}?ssl=off"}, depends: [{service: db, timeout: 1h}]}
        """)
    )
    db, old, web = shop.services.values()
    assert (web.env["U"], shop.generated) == ("postgres://a%20b:${S:mine}@db:5432/shop?ssl=off", ("shop/old",))
    assert (db.env["PGUSER"], db.health.check.port, [one.name for one in db.volumes]) == ("a b", 5432, [None, "db"])
    assert ([one.name for one in old.volumes], [one.timeout_s for one in web.depends]) == (["data"], [3600])


@pytest.mark.parametrize(("name", "login", "secret"), [("MySQL", "app", "mysql/db"), ("1up", "1up", "app_1up/db")])
def test_every_name_of_a_deployment_gives_a_valid_login_and_secret(name, login, secret):
    env = read(file("db: {mysql: 8}", name=name)).services["db"].env
    assert (env["MYSQL_USER"], env["MYSQL_PASSWORD"]) == (login, f"$S:{secret}")


@pytest.mark.parametrize("name", ["my shop", "", "[shop]"])
def test_a_wrong_name_of_the_deployment_is_one_mistake(name):
    result = parsed(SHOP.replace("deployment: shop", f"deployment: {name}"))
    assert (len(result.errors), result.warnings) == (1, ())


def test_urls_of_other_services():
    env = (
        read(
            file(
                """
            web: {image: {name: a}, env: {A: "${URL:api}/v1", B: "${URL:search}", C: "${HOST:api}"}}
            search: {image: {name: a}, endpoints: [{name: http, protocol: http, port: 7700}]}
            api:
              image: {name: a}
              endpoints: [{name: a, protocol: https, port: 80, listen: 8443, expose: public, host: ["*.a.io", A.io], path: /api/}]
            """,  # noqa: E501
                "expand: true",
            )
        )
        .services["web"]
        .env
    )
    assert env == {"A": "https://a.io:8443/api/v1", "B": "http://search:7700", "C": "a.io"}


TEXTS = ["$R:key", "$R:", "$$R:key", "a$R:b", "${R:key}", "$${URL:web}", "${URL:web}", "${HOST:localhost}"]


@pytest.mark.parametrize(
    ("text", "top"),
    [*((text, "expand: false") for text in TEXTS), ("a$R:b", ""), ("${HOST:localhost}", ""), ("$${URL:other}", "")],
)
def test_a_text_that_is_no_reference_stays(text, top):
    result = parsed(
        file(f"web: {{image: {{name: a}}, env: {{A: '{text}'}}, files: [{{target: /a, content: '{text}'}}]}}", top)
    )
    web = result.require().services["web"]
    assert (web.env["A"], web.files[0].content, web.filled, result.require().generated) == (text, text, (), ())
    assert read_again(result.require()) == result.require()


def test_references_need_no_key_in_the_file():
    env = "{KEY: $R:key, TEXT: $$R:key, API: '${URL:api}/${R:path}', H: '${HOST:localhost}'}"
    api = "api: {image: {name: a}, endpoints: [{name: http, protocol: http, port: 81}]}"
    result = parsed(file(f"web: {{image: {{name: a}}, env: {env}}}\n{api}"))
    assert result.require().services["web"].env == {
        "KEY": "$S:shop/key",
        "TEXT": "$R:key",
        "API": "http://api:81/${S:shop/path}",
        "H": "${HOST:localhost}",
    }
    assert (result.warnings, read_again(result.require())) == ((), result.require())


def read_again(deployment):
    assert parsed(dump_short(deployment)).require() == parsed(dump(deployment)).require()
    return parsed(dump(deployment, "json")).require()


def test_a_dump_means_the_same_for_any_text():
    pieces = [
        "$",
        "$",
        "R:",
        "{",
        "}",
        "key",
        "${R:key}",
        "$R:key",
        "${URL:db}",
        "${HOST:x}",
        "${S:shop/db}",
        "${URL:-a}",
    ]
    chance, valid = random.Random(1), 0
    for _ in range(60):
        text = "".join(chance.choices(pieces, k=chance.randint(1, 4)))
        web = f"web: {{image: {{name: a}}, env: {{A: '{text}'}}, files: [{{target: /a, content: '{text}'}}]}}"
        if (deployment := parsed(file(f"{web}\ndb: {{redis: 7}}")).deployment) is not None:
            valid += 1
            assert parsed(dump(deployment)).require() == deployment, text
    assert valid > 20
    assert read_again(read(SHOP)) == read(SHOP)
    assert "pull_policy" not in dump_short(read(SHOP))


def test_a_second_dollar_keeps_the_text():
    text = file("web: {image: {name: a}, env: {A: $$R:key, HOST: '$${HOST:localhost}'}}", "expand: true")
    assert read(text).services["web"].env == {"A": "$R:key", "HOST": "${HOST:localhost}"}


APP = f"""
web:
  image: {{build: ./web}}
  env: {{A: one, B: two}}
  scale: {{min: 2, max: 5}}
  endpoints:
    - {WEB.replace("shop.example.com", "[shop.example.com, www.example.com], canonical_host: www.example.com")}
    - {{name: admin, protocol: https, port: 81, expose: public, host: admin.example.com, auth: {{forward: api.shop}}}}
api:
  image: {{name: a}}
  endpoints:
    - {WEB.replace("}", ", path: /api}")}
    - {{name: ssh, protocol: tcp, port: 22, listen: 2222, expose: public, proxy_protocol: in}}
blog: {{image: {{name: a}}, endpoints: [{{name: web, protocol: http, port: 80, expose: public}}]}}
mail: {{image: {{name: a}}}}
db: {{postgres: 17, standby: {{}}}}
"""
STAGING = """\
environments:
  staging:
    host: staging.example.com
    services:
      web: {env: {A: null, C: "${URL:blog}"}, scale: {mode: fixed, replicas: 1}, image: {build: {target: test}}}
      mail: null
"""


def test_an_environment_is_merged_over_the_file():
    production, staging = (read(file(APP, STAGING), name) for name in ("", "staging"))
    assert (production.base, production) == ("", read(file(APP))) == ("", read(file(APP, STAGING), "production"))
    assert (staging.name, staging.base, staging.environment) == ("shop-staging", "shop", "staging")
    web, api, blog, db = staging.services.values()
    assert (web.env, web.scale) == ({"B": "two", "C": "http://blog-staging.example.com"}, FixedScale(replicas=1))
    assert (web.image.build.context, web.image.build.target) == ("./web", "test")
    assert [one.hosts for one in (*web.endpoints, api.endpoints[0], *blog.endpoints)] == [
        (f"{label}staging.example.com",) for label in ("", "web-admin-", "", "blog-")
    ]
    assert (web.endpoints[1].auth.service, api.endpoints[1].expose) == ("api.shop-staging", "internal")
    assert (db.standby, db.env["POSTGRES_USER"], staging.generated) == (None, "shop", ("shop-staging/db",))


@pytest.mark.parametrize(
    ("host", "expected"),
    [("", "s.example.com"), (", host: shop.example.com", "s.example.com"), (", host: other.example", "other.example")],
)
def test_endpoints_of_an_environment_never_have_the_host_of_production(host, expected):
    own = f"{{web: {{endpoints: [{{name: web, protocol: https, port: 81, expose: public{host}}}]}}}}"
    text = file(
        f"web: {{image: {{name: a}}, endpoints: [{WEB}]}}",
        f"environments: {{s: {{host: s.example.com, services: {own}}}}}",
    )
    assert read(text, "s").services["web"].endpoints[0].hosts == (expected,)


A = "web: {image: {name: a}, "
PLAIN = "web: {image: {name: a}}"
OVERRIDE = "environments:\n  staging:\n    services:\n      web:\n        "
IN_STAGING = "environments.staging.services.web"


@pytest.mark.parametrize(
    ("services", "rest", "line", "path", "words"),
    [
        ("db: {postgres: latest}", "", 4, "services.db.postgres", "write e.g. `17`"),
        ("db: {postgres: }", "", 4, "services.db.postgres", "the value is empty"),
        ("db: {postgress: 17}", "", 4, "services.db.postgress", "did you mean postgres?"),
        ("db: {postgres: 17, redis: 7}", "", 4, "services.db.redis", "a service of its own"),
        ("db: {mysql: 8, rtype: job}", "", 4, "services.db.mysql", "remove rtype"),
        ("db: {postgres: 18, image: {name: 'postgis/postgis:17-3.5'}}", "", 4, "services.db.postgres", "write `17`"),
        ("db: {mariadb: 11, env: {MYSQL_USER: a}}", "", 4, "services.db.env.MYSQL_USER", "write MARIADB_USER"),
        (A + "env: {A: '${URL:bd}'}}\ndb1: {redis: 7}", "", 4, "services.web.env.A", "names no service"),
        (A + "env: {A: '${URL:cahce}'}}\ncache: {redis: 7}", "", 4, "services.web.env.A", "mean ${URL:cache}?"),
        (A + "env: {A: '${HOST:db}'}}\ndb: {redis: 7}", "", 4, "services.web.env.A", "the plain name db"),
        (A + "env: {A: '$URL:db'}}\ndb: {redis: 7}", "", 4, "services.web.env.A", "only with braces"),
        (A + "env: {A: '${URL:web}'}}", "expand: true", 4, "services.web.env.A", "has no endpoint"),
        (A + "env: {A: '$R:a/b'}}", "expand: true", 4, "services.web.env.A", "without a valid name"),
        (A + "env: {A: 'x$R:a'}}", "expand: true", 4, "services.web.env.A", "write ${R:NAME}"),
        (A + "env: {HOST: '${HOST:web}'}}", "", 4, "services.web.env.HOST", "has no public host"),
        ("db: {redis: 7}", "expand: false", 5, "expand", "need it"),
        (A + "release: []}", "", 4, "services.web.release", "no command"),
        (A + "release: [a], rtype: job}", "", 4, "services.web.release", "only for rtype: service"),
        (A + "release: [a]}\nweb-release: {image: {name: a}}", "", 4, "services.web.release", "has this name"),
        (A + "release: [a], env: {A: []}}", "", 4, "services.web.env.A", "found a list"),
        (A + "release: [a], depends: [{service: x}]}", "", 4, "services.web.depends[0].service", "no service"),
        (PLAIN, "environments: {preview-a: {}}", 5, "environments.preview-a", "reserved for the previews"),
        (PLAIN, "environments: {preview: {host: a.io}}", 5, "environments.preview.host", "no wildcard"),
        (PLAIN, "environments: {preview: {like: s}}", 5, "environments.preview.like", "no other environment"),
        (PLAIN, "environments: {preview: {max: 0}}", 5, "environments.preview.max", "from 1 to 100"),
        (PLAIN, "environments: {preview: {keep: 7}}", 5, "environments.preview.keep", "`7d`"),
        (PLAIN, "environments: {previews: {}}", 5, "environments.previews", "write `preview`"),
        (
            A + f"endpoints: [{WEB}]}}",
            "environments: {s: {host: shop.example.com}}",
            5,
            "environments.s.host",
            "is a host of production",
        ),
        (PLAIN, "environments: {production: {}}", 5, "environments.production", "the file itself"),
        (PLAIN, "environments: {s: {hots: a.io}}", 5, "environments.s.hots", "did you mean host?"),
        (PLAIN, "environments: {s: {host: '*.a.io'}}", 5, "environments.s.host", "write one name"),
        (PLAIN, "environments: [staging]", 5, "environments", "expected a map"),
        (A + f"endpoints: [{WEB}]}}", "environments: {s: {}}", 5, "environments.s.host", "`host: s.example.com`"),
        (A + "volumes: [{host: /srv, target: /a}]}", "environments: {s: {}}", 5, "environments.s", "own volumes"),
        (PLAIN, OVERRIDE + "resources: {memory: 5}", 9, f"{IN_STAGING}.resources.memory", "512Mi"),
        (PLAIN, OVERRIDE + "helth: {}", 9, f"{IN_STAGING}.helth", "did you mean health?"),
        (PLAIN, OVERRIDE + "backup: null", 9, f"{IN_STAGING}.backup", "does not have this one"),
        (A + "env: {A: b}}", OVERRIDE + "env:", 9, f"{IN_STAGING}.env", "the value is empty"),
        (A + "user: []}", OVERRIDE + "env: {A: b}", 4, "services.web.user", "found a list"),
        (PLAIN, OVERRIDE.replace("web", "wbe") + "user: a", 8, "environments.staging.services.wbe", "mean web?"),
        (
            A + "env: {A: '${URL:db}'}}\ndb: {redis: 7}",
            "environments: {s: {services: {db: null}}}",
            4,
            "services.web.env.A",
            "in the environment s: ",
        ),
    ],
)
def test_a_mistake_is_reported_once_with_its_line_and_a_fix(services, rest, line, path, words):
    [mistake] = parsed(file(services, rest)).errors
    assert (mistake.line, mistake.path) == (line, path), str(mistake)
    assert words in str(mistake)
    assert mistake.fix


@pytest.mark.parametrize(("name", "fix"), [("stagign", "did you mean staging?"), ("preview-a", "no environment can")])
def test_an_unknown_environment_is_refused(name, fix):
    [mistake] = parsed(SHOP, name).errors
    assert (mistake.line, fix in mistake.fix) == (10, True)


@pytest.mark.parametrize(
    ("services", "rest", "words"),
    [
        (
            f"db: {{redis: 7, env: {{REDIS_PASSWORD: {'a' * 100_000}}}}}\n{A}env: {{A: '{'${URL:db}' * 50_000}'}}}}",
            "",
            "add more than",
        ),
        (
            "\n".join(f"db{number}: {{redis: 7}}" for number in range(100)),
            "environments: {" + ", ".join(f"e{number}: {{}}" for number in range(20)) + "}",
            "too large",
        ),
    ],
    ids=["urls", "environments"],
)
def test_a_short_file_does_not_expand_without_limit(services, rest, words):
    assert words in str(parsed(file(services, rest)).errors[0])


def test_no_wrong_value_makes_the_parser_raise():
    lines, chance = file(APP + A.replace("web", "app") + "release: [a]}", STAGING).splitlines(), random.Random(2)
    for _ in range(60):
        at = chance.randrange(len(lines))
        keys = lines[at].split(": ")
        cut = chance.randint(1, len(keys))
        start = ": ".join(keys[:cut]).rstrip(":")
        end = "".join({"{": "}", "[": "]"}[char] for char in reversed(open_brackets(start)))
        changed = f"{start}: {chance.choice(['null', '[]', '{}', '5', '[[a]]', ''])}{end}"
        result = parsed("\n".join([*lines[:at], changed, *lines[at + 1 :]]), "staging")
        assert bool(result.errors) == (result.deployment is None)


def open_brackets(text):
    found = []
    for char in text:
        found = [*found, char] if char in "{[" else found[:-1] if char in "}]" else found
    return found


def test_a_static_site_has_a_url_and_keeps_its_folder_in_an_environment():
    site = "site: {static: ./dist, endpoints: [{name: web, protocol: http}]}"
    own = "environments: {s: {services: {site: {static: {fallback: /index.html}}}}}"
    web, site = read(file(f"{A}env: {{A: '${{URL:site}}'}}}}\n{site}", own), "s").services.values()
    assert (web.env["A"], site.static.folder, site.static.fallback) == ("http://site:8080", "./dist", "/index.html")


@pytest.mark.parametrize(
    ("written", "value"),
    [
        (
            "${URL:db:postgresql+asyncpg}?ssl=disable",
            "postgresql+asyncpg://a%20b:${S:shop/db}@db:5432/shop?ssl=disable",
        ),
        ("${URL:db:jdbc:postgresql}", "jdbc:postgresql://db:5432/shop"),
        ("${URL:db.host}:${URL:db.port}/${URL:db.database}", "db:5432/shop"),
        ("${URL:db.user}", "a b"),
        ("${URL:db.password}", "${S:shop/db}"),
    ],
)
def test_each_form_of_a_url_waits_for_the_database(written, value):
    services = (
        f'db: {{postgres: 17, env: {{POSTGRES_USER: "a b"}}}}\nweb: {{image: {{name: a}}, env: {{U: "{written}"}}}}'
    )
    web = read(file(services)).services["web"]
    assert (web.env["U"], waits(web)) == (value, {"db": "ready"})


@pytest.mark.parametrize(
    ("written", "advice"),
    [("db.name", "host port user password database"), ("db:PG SQL", "postgresql+asyncpg"), ("web.port", "${URL:web}")],
)
def test_a_wrong_form_of_a_url_names_the_right_ones(written, advice):
    [error] = parsed(
        file(f'db: {{postgres: 17}}\nweb: {{image: {{name: a}}, env: {{U: "${{URL:{written}}}"}}}}')
    ).errors
    assert advice in error.fix


def test_an_environment_leads_to_its_own_hosts_or_is_refused():
    api = """{name: api, protocol: https, port: 80, expose: public, host: api.example.com,
      cors: {origins: ["https://shop.example.com", "https://other.example"]},
      redirects: {/login: "https://shop.example.com/login", /old: "https://shop.example.com.example"}}"""
    env = """{SITE: "https://shop.example.com/", DB: "pg://u:p@db.shop.zlayer.internal:5432", MAIL: me@shop.example.com,
      OWN: shop.example.com, CDN: cdn.shop.example.com}"""
    services = (
        f"web: {{image: {{name: a}}, endpoints: [{WEB}], env: {env}}}\napi: {{image: {{name: a}}, endpoints: [{api}]}}"
    )
    staging = "environments: {staging: {host: staging.example.com, services: {web: {env: {OWN: shop.example.com}}}}}"
    result = parsed(file(services, staging), "staging")
    [endpoint] = parsed(file(services.replace(env, "{}"), staging), "staging").require().services["api"].endpoints
    assert endpoint.cors.origins == ("https://staging.example.com", "https://other.example")
    assert [one.to for one in endpoint.redirects.values()] == [
        "https://staging.example.com/login",
        "https://shop.example.com.example",
    ]
    assert sorted(error.text.split()[0] for error in result.errors) == [
        "db.shop.zlayer.internal",
        "shop.example.com",
    ]


@pytest.mark.parametrize(("value", "is_refused"), [("https://shop.example.com/api", True), ("shop.example.com", False)])
def test_an_environment_is_not_deployed_with_an_address_of_production(value, is_refused):
    text = file(f"{A}endpoints: [{WEB}], env: {{API: '{value}'}}}}", "environments: {s: {host: s.example.com}}")
    assert (parsed(text).errors, len(parsed(text).warnings)) == ((), 1)
    assert bool(parse(text, source="f", limits=SpecLimits(), environment="s").errors) == is_refused
