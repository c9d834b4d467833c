# Files, folders and volumes, also inside each other
x-idle: &idle {image: "probe:1", restart: always, command: [sh, -c, "trap \"exit 1\" TERM USR1; sleep 9999 & wait"]}
services:
  db:
    <<: *idle
    volumes: [./db/data:/data, ./.new:/new, named:/named, /a/cache, /b/cache]
  web:
    <<: *idle
    volumes:
      - ./run.sh:/run.sh:ro
      - ./state.json:/srv/state.json
      - ./theme:/usr:ro
      - ./conf:/conf
      - ./db:/all
  reader:
    <<: *idle
    volumes: [./conf/main.conf:/main.conf:ro, ./missing:/missing:ro, named:/named:ro]
volumes: {named: }
