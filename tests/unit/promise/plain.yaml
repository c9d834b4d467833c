# As few fields as possible: its dump shows the keys that are there without being written.
version: v1
deployment: sample
services:
  sample:
    image: {name: web}
    files: [{target: /a, content: a}]
    volumes: [{name: data, target: /data}]
    devices: [{path: /dev/fuse}]
    depends: [{service: fixed}]
    init: {steps: [{id: wait, uses: init.wait_http, with: {url: "http://fixed/"}}]}
    health: {check: {type: http, url: "http://localhost/"}}
    backup: {}
    standby: {}
    endpoints:
      - {name: http, protocol: http, port: 80}
      - {name: https, protocol: https, port: 81, host: a.test, expose: public, upstream: tls}
      - {name: rules, protocol: http, port: 82, expose: public, cache: true, cors: "https://a.test"}
      - {name: websocket, protocol: websocket, port: 83}
      - {name: tcp, protocol: tcp, port: 84}
      - {name: udp, protocol: udp, port: 85}
  fixed:
    image: {name: web}
    scale: {mode: fixed, replicas: 2}
    update: {canary: {}}
    endpoints: [{name: http, protocol: http, port: 80}]
  job: {rtype: job, image: {name: web}}
  cron: {rtype: cron, image: {name: web}, schedule: "@daily"}
