#!/bin/bash
set -e
. /usr/local/lib/entrypoint.sh
[[ $1 != -* ]] || set -- mongod "$@"
[ "$1" = mongod ] || exec "$@"
read_secrets MONGO_INITDB_ROOT_USERNAME MONGO_INITDB_ROOT_PASSWORD
[ "$(id -u)" != 0 ] || chown mongodb /data/configdb
continue_as mongodb /data/db "$@"

if [ -n "$MONGO_INITDB_ROOT_USERNAME" ]; then
  set -- "$@" --auth
  if [ ! -e /data/db/WiredTiger ]; then
    mongod --bind_ip 127.0.0.1 &
    temporary=$!
    wait_for "$temporary" bash -c '</dev/tcp/127.0.0.1/27017'
    mongosh --quiet admin --eval 'db.createUser({
      user: process.env.MONGO_INITDB_ROOT_USERNAME, pwd: process.env.MONGO_INITDB_ROOT_PASSWORD, roles: ["root"]})'
    run_init_files js mongosh --quiet "${MONGO_INITDB_DATABASE:-test}"
    kill "$temporary"
    wait "$temporary"
  fi
fi
[[ $* == *--bind_ip* ]] || set -- "$@" --bind_ip_all
exec "$@"
