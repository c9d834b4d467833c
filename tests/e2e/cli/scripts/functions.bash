# What all scripts share.
WEB=127.0.0.1:3675/zlayer/web
[ "$(python -c 'import zlayer; print(zlayer.__path__[0])')" = "$PYTHONPATH/zlayer" ]

# see COMMAND...: records the output as an effect. The command must succeed.
see() { "$@" >>~/seen; echo >>~/seen; }
# exit_code COMMAND...: prints only the exit code.
exit_code() { if "$@" >&2; then echo 0; else echo $?; fi; }
# field EXPRESSION ARGUMENT...: evaluates a Python expression on `j`, the JSON output of a zlayer command.
field() { zlayer "${@:2}" -o json | python -c "import json, sys; j = json.load(sys.stdin); print($1)"; }
page() { curl -sS -m 30 -w ' %{http_code}' "http://127.0.0.1:8080$1" "${@:2}"; }
in_web() { zlayer exec shop/web -- sh -c "$1"; }
sql() { zlayer exec shop/db -- psql -qtAc "$1"; }
commit() { git init -q; git add -A; git -c user.name=dev -c user.email=dev@example.com commit -qm change; }

# write_shop TAG [FIELD...]: writes shop.yaml. Further services can be appended to it.
write_shop() {
  cat >shop.yaml <<END
version: v1
deployment: shop
services:
  web:
    image: {name: "$WEB:$1"}
    endpoints: [{name: web, protocol: http, port: 8080, expose: public}]
    update: {min_healthy_time: 0s, healthy_deadline: 30s}
END
  printf '    %s\n' "${@:2}" >>shop.yaml
}

add_database() {
  cat >>shop.yaml <<END
  db:
    image: {name: "$POSTGRES"}
    env: {PGDATA: /data/db}
    volumes: [{name: db, target: /data}]
    health: {interval: 1s, start_grace: 2m, check: {type: command, command: [pg_isready]}}
    update: {min_healthy_time: 0s}
    backup: {schedule: never, proof: {every: never}}
END
}

# write_compose [KEY...]: writes compose.yaml.
write_compose() {
  printf 'services:\n  web:\n' >compose.yaml
  printf '    %s\n' "image: $WEB:v1" 'restart: always' 'user: "0"' 'ports: ["8080:8080"]' "$@" >>compose.yaml
}

# write_site COMMAND: makes this folder a Vite project whose build is that command.
write_site() {
  mkdir bundler; echo 22 >.nvmrc
  echo '{"name": "vite", "version": "6.0.0"}' >bundler/package.json
  echo "{\"scripts\": {\"build\": \"$1\"}, \"devDependencies\": {\"vite\": \"file:bundler\"}}" >package.json
}
