# The process of a container: variables, command, user and limits
x-idle: &idle {image: "probe:1", restart: always, command: [sh, -c, "trap \"exit 1\" TERM USR1; sleep 9999 & wait"]}
services:
  plain: *idle
  tuned:
    <<: *idle
    command: sh -c "trap 'exit 1' TERM USR1; sleep 9999 & wait" "\$$ONE \"two\" \d" '\three' four\ five ""
    env_file: settings.env
    environment: {LEVEL: "${LEVEL}", UNSET: "${UNSET}", API_TOKEN: "${TOKEN}", DEFAULT: "${NONE:-a b}"}
    user: "1000:2000"
    working_dir: /tmp
    hostname: box
    read_only: true
    shm_size: 32m
    cap_drop: [ALL]
    cap_add: [CHOWN]
    ulimits: {nofile: {soft: 1000, hard: 2000}}
    secrets: [token]
    configs: [{source: note, target: /etc/note}]
secrets: {token: {file: token.txt}}
configs: {note: {file: settings.env}}
