"""MySQL and MariaDB. Each variable MYSQL_NAME may also be written as MARIADB_NAME."""

from zlayer.model.databases.traits import NEW_VALUE, WANTED_VALUE, Account, Traits
from zlayer.model.storage.database_logins import MYSQL_SETTING, SETTING

_LOGIN = f'MYSQL_PWD=${NEW_VALUE} exec "$(command -v mariadb || echo mysql)" -h 127.0.0.1 -u "$user" -e "select 1"'
_MYSQL_USER = f"{SETTING}user=$(setting MARIADB_USER); user=${{user:-$(setting MYSQL_USER)}}; "
_CHANGE = f"""\
wanted=$(printf %s "${WANTED_VALUE}" | sed "s/'/''/g")
MYSQL_PWD=${NEW_VALUE} exec "$(command -v mariadb || echo mysql)" -h 127.0.0.1 -u "$user" --binary-mode <<end
set sql_mode = 'NO_BACKSLASH_ESCAPES';
STATEMENT
end
"""
_ROOT = Account(
    f"user=root; {_LOGIN}",
    f"user=root; {_CHANGE}",
    "mysql -u root -p",
    "ALTER USER root@localhost IDENTIFIED BY 'NEW', root@'%' IDENTIFIED BY 'NEW';",
)
_USER = Account(_MYSQL_USER + _LOGIN, _MYSQL_USER + _CHANGE, "mysql -u USER -p", "SET PASSWORD = 'NEW';")

TRAITS = Traits(
    product="MySQL",
    port=3306,
    images={
        **dict.fromkeys(("mysql", "mariadb", "mysql-server", "percona-server"), ""),
        "linuxserver/mariadb": "/config/databases",
    },
    versions={"mariadb": ("MariaDB", "MARIADB_VERSION"), "mysql": ("MySQL", "MYSQL_VERSION")},
    folder="/var/lib/mysql",
    owns_folder=True,
    marker="ibdata1",
    user_variable="MYSQL_USER",
    database_variable="MYSQL_DATABASE",
    accounts={"MYSQL_ROOT_PASSWORD": _ROOT, "MYSQL_PASSWORD": _USER},
    describe='exec "$(command -v mariadbd || echo mysqld)" --version',
    log_in=f"""{MYSQL_SETTING}name=$(either DATABASE)
MYSQL_PWD=$TESTED_PASSWORD exec "$client" -h "$1" -u "$(either USER)" -e 'select 1' ${{name:+"--database=$name"}}""",
    list_names=f"""{MYSQL_SETTING}MYSQL_PWD=$(either ROOT_PASSWORD) exec "$client" -u root -NBe "
select concat('user ', user) from mysql.user
union select concat('database ', schema_name) from information_schema.schemata" """,  # noqa: S608
)
