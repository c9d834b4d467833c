# A migration waits for a port, as wait-for-it.sh does, and then asks with a timeout.
write() {
  cat >compose.yaml <<END
x-app: &app {image: "$WEB:v1", user: "0", init: true, environment: {RELEASE: $1}}
services:
  search: {<<: *app, restart: always, entrypoint: [sh, -c, "sleep $2; exec httpd -f -p 9200 -h /etc"]}
  migrate:
    <<: *app
    depends_on: [search]
    entrypoint: [sh, -c, "until nc -w 1 search 9200 -e true; do sleep 1; done; timeout 5 wget -O- search:9200/hosts"]
  web: {<<: *app, restart: always, depends_on: {migrate: {condition: service_completed_successfully}}}
END
}
write first 0; zlayer ship; sleep 5
write second 30; see exit_code zlayer ship
