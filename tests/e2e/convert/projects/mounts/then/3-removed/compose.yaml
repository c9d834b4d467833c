x-idle: &idle {image: "probe:1", restart: always, command: [sh, -c, "trap \"exit 1\" TERM USR1; sleep 9999 & wait"]}
services:
  files:
    <<: *idle
    volumes: [./files/data:/data]
  db:
    <<: *idle
    volumes: [./db/data:/data, ./.new:/new, named:/named, /a/cache, /b/cache]
volumes: {named: }
