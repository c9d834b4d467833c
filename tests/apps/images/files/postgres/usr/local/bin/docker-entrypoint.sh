#!/bin/bash
set -e
. /usr/local/lib/entrypoint.sh
[[ $1 != -* ]] || set -- postgres "$@"
[ "$1" = postgres ] || exec "$@"
read_secrets POSTGRES_USER POSTGRES_PASSWORD POSTGRES_DB POSTGRES_INITDB_ARGS
export POSTGRES_USER=${POSTGRES_USER:-postgres}
export POSTGRES_DB=${POSTGRES_DB:-$POSTGRES_USER}
mkdir -p "$PGDATA"
chmod 700 "$PGDATA" || true
continue_as postgres "$PGDATA" "$@"

if [ ! -s "$PGDATA/PG_VERSION" ]; then
  if [ "$PGDATA" = "/var/lib/postgresql/$PG_MAJOR/docker" ]; then
    for older in /var/lib/postgresql{,/data,/*/docker}; do
      [ ! -s "$older/PG_VERSION" ] || fail "Error: $older has data of an older version; use pg_upgrade"
    done
  fi
  [ -n "$POSTGRES_PASSWORD" ] || [ "$POSTGRES_HOST_AUTH_METHOD" = trust ] ||
    fail "Error: the database is not initialized, and POSTGRES_PASSWORD is not set"
  eval 'initdb --username="$POSTGRES_USER" --pwfile=<(printf "%s\n" "$POSTGRES_PASSWORD")' "$POSTGRES_INITDB_ARGS"
  echo "host all all all ${POSTGRES_HOST_AUTH_METHOD:-scram-sha-256}" >>"$PGDATA/pg_hba.conf"
  export PGPASSWORD=${PGPASSWORD:-$POSTGRES_PASSWORD}
  pg_ctl -w -t 600 -o "$(printf '%q ' "${@:2}" -c listen_addresses= -p "${PGPORT:-5432}")" start
  sql=(env -u PGHOST psql -v ON_ERROR_STOP=1 --no-psqlrc --username "$POSTGRES_USER")
  [ "$POSTGRES_DB" = postgres ] || "${sql[@]}" -d postgres -v name="$POSTGRES_DB" <<<'create database :"name"'
  run_init_files sql "${sql[@]}" -d "$POSTGRES_DB"
  pg_ctl -w -t 600 -m fast stop
  unset PGPASSWORD
fi
exec "$@"
