version: v1
deployment: database-edits
services:
  db: {postgres: 17, update: {min_healthy_time: 0s}}
  cache:
    image: {name: redis:7}
    endpoints: [{name: redis, protocol: tcp, port: 6379}]
    volumes: [{name: keys, target: /data}]
    update: {min_healthy_time: 0s}
    backup: {schedule: never}
  sql-client:
    image: {name: postgres:17}
    command: {args: [sleep, infinity]}
    env: {URL: "${URL:db}"}
    init_process: true
    update: {min_healthy_time: 0s}
  redis-client:
    image: {name: redis:7}
    command: {args: [sleep, infinity]}
    env: {URL: "redis://cache:6379"}
    init_process: true
    update: {min_healthy_time: 0s}
