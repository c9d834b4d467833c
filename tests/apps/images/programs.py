"""The large layers: Debian, and one layer for each program."""

from apps.images.layers import Layer

BASE = Layer("base", is_base=True, debian=("gosu", "curl", "hostname", "libnss-wrapper", "tzdata", "netbase"))
POSTGRES = {
    major: Layer(f"postgres-{major}", conda=(f"postgresql={major}",), prefix=f"/usr/lib/postgresql/{major}")
    for major in (16, 17, 18)
}
POSTGIS = {
    major: Layer(
        f"postgis-{major}", conda=(*POSTGRES[major].conda, "postgis", "pgvector"), prefix=POSTGRES[major].prefix
    )
    for major in (16, 18)
}
MARIADB = Layer(
    "mariadb",
    (BASE,),
    debian=("mariadb-server",),
    before="groupadd -r -g 999 mysql; useradd -r -u 999 -g mysql -d /var/lib/mysql mysql",
    script="rm -rf /var/lib/mysql/* /etc/mysql/debian.cnf",
)
MYSQL = Layer("mysql", conda=("mysql-server=8", "mysql-client=8"))
MYSQL_9 = Layer("mysql-9", conda=("mysql-server=9", "mysql-client=9"))
MONGODB = Layer("mongodb", conda=("mongodb=8", "mongo-tools"))
VALKEY = Layer("valkey", conda=("valkey-server=9",))
REDIS = Layer(
    "redis",
    (BASE,),
    debian=("redis-server",),
    before="groupadd -r -g 999 redis; useradd -r -u 999 -g redis redis",
)
INFLUXDB = Layer("influxdb", (BASE,), debian=("influxdb",))
WORDPRESS = Layer(
    "wordpress",
    (BASE,),
    debian=(
        *("wordpress", "wordpress-theme-twentytwentythree", "apache2", "libapache2-mod-php"),
        *("php-mysql", "php-curl", "php-xml", "php-gd"),
    ),
    # Debian replaces WordPress's copies of libraries with links, some of which lead to packages that are not needed.
    script="""
        find /usr/share/wordpress /var/lib/wordpress -xtype l -delete
        cp -rL /usr/share/wordpress /usr/src/wordpress
        cp -rL /var/lib/wordpress/wp-content /usr/src/wordpress/
        rm -rf /usr/share/wordpress /usr/src/wordpress/wp-config.php /usr/src/wordpress/.htaccess /var/www/html/*
    """,
)
GIT = Layer("git", (BASE,), debian=("git",))
GITEA = Layer("gitea", conda=("gitea=1.25", "openssh=10"))
MINIO = Layer("minio", conda=("minio-server", "minio-client"))
POSTFIX = Layer(
    "postfix",
    (BASE,),
    debian=("postfix",),
    before="echo 'postfix postfix/main_mailer_type select No configuration' | debconf-set-selections",
)
TINI = Layer("tini", (BASE,), debian=("tini",))
NGINX = Layer("nginx", (BASE,), debian=("nginx",))
MOSQUITTO = Layer(
    "mosquitto",
    (BASE,),
    debian=("mosquitto",),
    before="groupadd -g 1883 mosquitto; useradd -u 1883 -g mosquitto mosquitto",
)
PYTHON = Layer("python", conda=("python=3.13", "pip"))
DJANGO = Layer(
    "django", (PYTHON,), pypi=("django==5.2.*", "gunicorn", "celery", "redis", "psycopg[binary]", "packaging")
)
NODE = Layer("node", conda=("nodejs=22",))
NODE_RED = Layer("node-red", (NODE,), npm=("node-red@4",), prefix="/usr/src/node-red")
NEXT = Layer("next", (NODE,), npm=("next@16", "react@19", "react-dom@19"), prefix="/usr/src/site")
RESTIC = {"0.14": Layer("restic-debian", (BASE,), debian=("restic",)), "newest": Layer("restic", conda=("restic",))}
MONGOSH = Layer(
    "mongosh",
    (BASE, NODE),
    npm=("mongosh@2",),
    prefix="/opt/mongosh",
)
VITE = Layer("vite", (NODE,), npm=("vite@7",), prefix="/usr/src/site")
FASTAPI = Layer(  # with the other drivers of Python
    "fastapi",
    (PYTHON,),
    pypi=(
        "fastapi",
        "uvicorn",
        "sqlalchemy[asyncio]",
        "alembic",
        "psycopg[binary]",
        "asyncpg",
        "pymysql[rsa]",
        "redis",
    ),
)
EXPRESS = Layer("express", (NODE,), npm=("express@5", "knex@3", "mysql2@3", "pg@8", "ioredis@5"), prefix="/app")
RAILS = Layer("rails", (BASE,), debian=("rails", "puma", "ruby-pg", "ruby-mysql2"))
PHP_AND_JAVA = Layer(
    "php-and-java",
    (BASE,),
    debian=(
        *("php-cli", "php-pgsql", "php-mysql", "php-illuminate-database"),
        *("default-jre-headless", "libpostgresql-jdbc-java", "libmariadb-java"),
    ),
    before="mkdir -p /usr/share/man/man1",  # Java's package puts links there
)
GO_DRIVERS = Layer(
    "go-drivers",
    (BASE,),
    debian=("golang-go", "golang-github-lib-pq-dev", "golang-github-go-sql-driver-mysql-dev"),
    files="go-drivers",
    script="""
        CGO_ENABLED=0 GO111MODULE=off GOPATH=/usr/share/gocode go build -o /usr/local/bin/query /usr/src/query/query.go
        rm -rf /usr/lib/go* /usr/share/go*
    """,
)
