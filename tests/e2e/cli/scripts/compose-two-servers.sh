write() { write_compose; printf '  api: {image: "%s", restart: always, user: "0"%s}\n' "$WEB:$1" "${2:-}" >>compose.yaml; }
write v1; zlayer ship; see in_web 'wget -qO- http://api:8080/ | head -c 6'
write v2; zlayer ship; see in_web 'wget -qO- http://api:8080/ | head -c 6'
zlayer stop shop/api; see exit_code in_web 'nc -w 3 api 8080 </dev/null'
write v2 ', entrypoint: [sleep, "999"], stop_signal: SIGKILL'; see exit_code zlayer ship
