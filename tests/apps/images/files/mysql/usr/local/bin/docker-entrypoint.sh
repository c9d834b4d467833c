#!/bin/bash
# For MySQL and MariaDB. MariaDB also reads each variable with the prefix MARIADB_.
set -e
. /usr/local/lib/entrypoint.sh
data=/var/lib/mysql server=mysqld client=mysql
! command -v mariadbd >/dev/null || server=mariadbd client=mariadb
[[ $1 != -* ]] || set -- "$server" "$@"
[[ $1 == mysqld || $1 == mariadbd ]] || exec "$@"
for name in ROOT_PASSWORD RANDOM_ROOT_PASSWORD DATABASE USER PASSWORD; do
  read_secrets "MYSQL_$name" "MARIADB_$name"
  own=MARIADB_$name
  [[ $server == mysqld || -z ${!own} ]] || export "MYSQL_$name=${!own}"
done
continue_as mysql "$data" "$@"

quote() { printf "'%s'" "$(sed "s/[\\\\']/\\\\&/g" <<<"$1")"; }
random() { head -c 24 /dev/urandom | base64; }

if [ ! -d "$data/mysql" ]; then
  if [ -n "$MYSQL_RANDOM_ROOT_PASSWORD" ]; then
    MYSQL_ROOT_PASSWORD=$(random)
    echo "GENERATED ROOT PASSWORD: $MYSQL_ROOT_PASSWORD"
  fi
  [ -n "$MYSQL_ROOT_PASSWORD" ] || fail "[ERROR] the database is not initialized, and no root password is set"
  if [ "$server" = mysqld ]; then
    "$@" --initialize-insecure
  else
    mariadb-install-db --datadir="$data" --auth-root-authentication-method=normal --skip-test-db --skip-name-resolve
  fi
  "$@" --skip-networking &
  temporary=$!
  wait_for "$temporary" "$client" -uroot -e 'select 1'
  root=$(quote "$MYSQL_ROOT_PASSWORD") user=$(quote "$MYSQL_USER")
  {
    echo "set sql_log_bin = 0; drop user if exists root@'127.0.0.1', root@'::1';"
    echo "create user root@'%' identified by $root; grant all on *.* to root@'%' with grant option;"
    [ -z "$MYSQL_DATABASE" ] || echo "create database \`$MYSQL_DATABASE\`;"
    [ -z "$MYSQL_USER" ] || echo "create user $user@'%' identified by $(quote "$MYSQL_PASSWORD");"
    [[ -z $MYSQL_USER || -z $MYSQL_DATABASE ]] || echo "grant all on \`$MYSQL_DATABASE\`.* to $user@'%';"
    if [ "$server" = mariadbd ]; then
      check=$(random)
      (umask 077 && printf '[mariadb-client]\nuser=healthcheck\npassword=%s\n' "$check" >"$data/.my-healthcheck.cnf")
      for host in localhost 127.0.0.1 ::1; do echo "create user healthcheck@'$host' identified by '$check';"; done
    fi
    echo "alter user root@localhost identified by $root;"
  } | "$client" -uroot
  run_init_files sql env MYSQL_PWD="$MYSQL_ROOT_PASSWORD" "$client" -uroot ${MYSQL_DATABASE:+"$MYSQL_DATABASE"}
  kill "$temporary"
  wait "$temporary"
fi
exec "$@"
