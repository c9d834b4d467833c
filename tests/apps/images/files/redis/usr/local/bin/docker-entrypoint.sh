#!/bin/bash
set -e
. /usr/local/lib/entrypoint.sh
[[ $1 != -* && $1 != *.conf ]] || set -- redis-server "$@"
[ "$1" = redis-server ] || exec "$@"
continue_as redis . "$@"
exec "$@" --protected-mode no
