x-idle: &idle {image: "probe:1", restart: always, command: [sh, -c, "trap \"exit 1\" TERM USR1; sleep 9999 & wait"]}
services:
  files:
    <<: *idle
    volumes: [./files/data:/data]
  reader:
    <<: *idle
    volumes: [./conf/main.conf:/main.conf:ro, ./missing:/missing:ro, named:/named:ro]
  web:
    <<: *idle
    volumes:
      - ./run.sh:/run.sh:ro
      - ./state.json:/srv/state.json
      - ./theme:/usr:ro
      - ./conf:/conf
      - ./db:/all
  db:
    <<: *idle
    volumes: [./db/data:/data, ./.new:/new, named:/named, /a/cache, /b/cache]
volumes: {named: }
