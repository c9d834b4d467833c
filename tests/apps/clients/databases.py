"""Database servers. Their own command lines run in a second service, and connect by the server's name."""

import contextlib
from collections.abc import Iterator

from apps.app import NO_EXAMPLES, QUIET_CONNECTION_S, App


class SqlServer(App):
    """A record is a row."""

    updated = with_data = ("db",)
    command: tuple[str, ...]  # takes a statement, and prints rows without decoration
    sleep: str  # the function that waits

    def sql(self, statement: str) -> str:
        return self.run("client", *self.command, statement)

    def install(self) -> None:
        self.sql("create table orders (name varchar(40) primary key, note text)")

    def write(self, record: str) -> None:
        self.sql(f"insert into orders values ('{record}', 'Grüße ☃')")  # noqa: S608

    def read(self) -> set[str]:
        return set(self.sql("select name from orders where note = 'Grüße ☃'").split())

    def damage(self) -> None:
        self.sql("truncate table orders")

    def quiet_connection(self) -> contextlib.AbstractContextManager[None]:
        return self.in_background(lambda: self.sql(f"select {self.sleep}({QUIET_CONNECTION_S})"))


class Postgres16(SqlServer):
    name = "postgres16"
    command = ("psql", "-qAt", "-c")
    sleep = "pg_sleep"


class Postgres17(Postgres16):
    name = "postgres17"
    restic = "newest"


class Postgres18(Postgres16):
    name = "postgres18"
    restic = "newest"


class MySql(SqlServer):
    name = "mysql"
    restic = "newest"
    command = ("mysql", "--user=shop", "--database=shop", "--default-character-set=utf8mb4", "--skip-reconnect", "-NBe")
    sleep = "sleep"


class MongoDb(App):
    """A record is a document in a collection with an index."""

    name = "mongodb"
    updated = with_data = ("mongo",)

    def evaluate(self, script: str) -> str:
        return self.run("client", "sh", "-c", 'exec mongosh --quiet "$MONGODB_URL" --eval "$0"', script)

    def install(self) -> None:
        self.evaluate("db.orders.createIndex({name: 1}, {unique: true})")

    def write(self, record: str) -> None:
        self.evaluate(f"db.orders.insertOne({{name: '{record}'}})")

    def read(self) -> set[str]:
        return set(self.evaluate("db.orders.find().hint('name_1').toArray().map(row => row.name).join(' ')").split())

    def damage(self) -> None:
        self.evaluate("db.orders.deleteMany({})")

    def quiet_connection(self) -> contextlib.AbstractContextManager[None]:
        # Two calls, because the server stops a function after 60 s. The driver does not repeat a plain command.
        script = """
            const wait = {$function: {body: 'function(ms) { sleep(ms); return 1 }', args: [ms / 2], lang: 'js'}};
            db.runCommand({aggregate: 1, pipeline: [{$documents: [{}, {}]}, {$set: {wait}}], cursor: {}})"""
        return self.in_background(lambda: self.evaluate(f"const ms = {QUIET_CONNECTION_S * 1000};{script}"))


class MongoDbReplicaSet(MongoDb):
    """A set with one member, which applications with transactions need. The member has the service's name."""

    name = "mongodb-replica-set"
    projects = NO_EXAMPLES
    steps = ("deploy", "use", "restart")

    def install(self) -> None:
        self.evaluate("rs.initiate({_id: 'rs0', members: [{_id: 0, host: 'mongo:27017'}]})")
        self.wait_for_primary()
        super().install()

    def wait_for_primary(self) -> None:
        """Wait 30 s for the election, and print the state if there was none."""
        self.evaluate("""
            for (let tries = 0; !db.hello().isWritablePrimary; tries++) {
                if (tries == 30) throw new Error(JSON.stringify(rs.status()));
                sleep(1000);
            }""")

    def check_records(self) -> None:
        self.wait_for_primary()
        super().check_records()


class Redis(App):
    """A record is a member of a set."""

    name = "redis"
    updated = with_data = ("redis",)

    def call(self, *words: str) -> str:
        return self.run("client", "sh", "-c", 'exec redis-cli -e --no-auth-warning -u "$REDIS_URL" "$@"', "sh", *words)

    def write(self, record: str) -> None:
        assert self.call("sadd", "orders", record) == "1\n"

    def read(self) -> set[str]:
        return set(self.call("smembers", "orders").split())

    def damage(self) -> None:
        self.call("flushall")

    @contextlib.contextmanager
    def quiet_connection(self) -> Iterator[None]:
        answers = []
        with self.in_background(lambda: answers.append(self.call("blpop", "tasks", "400"))):
            try:
                yield
            finally:
                self.call("rpush", "tasks", "late")
        assert answers == ["tasks\nlate\n"]
