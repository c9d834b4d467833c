"""The service shop/db: PostgreSQL with one large table."""

from pathlib import Path

from rig.data.postgres import write_postgres_image
from rig.instance import Instance
from rig.specs import deployment

ROWS_OF_1_GB = 7_000_000
TABLE = """\
create table orders as select n, md5(n::text) as a, md5((n + 1)::text) as b, md5((n + 2)::text) as c
from generate_series(1, {rows}) n"""


def sql(node: Instance, text: str) -> str:
    """Return the output of a statement; nothing if it fails."""
    words = ("exec", "shop/db", "--", "psql", "-qtAc", text)
    return node.zlayer(*words, timeout_s=900, check=False).stdout.strip()


def deploy_orders(node: Instance, folder: Path, rows: int) -> None:
    """Deploy the database and fill its table. The image is written to `folder`."""
    database = {
        "image": {"name": write_postgres_image(folder)},
        "volumes": [{"name": "data", "target": "/data"}],
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "backup": {"schedule": "never"},
    }
    node.deploy(deployment("shop", db=database))
    sql(node, TABLE.format(rows=rows))
    sql(node, "create index on orders (n)")
    sql(node, "checkpoint")
