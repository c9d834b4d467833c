# Every field that a dump can have. Add new fields; change none, because the records have the keys of its dump.
version: v1
deployment: sample
services:
  sample:
    image: {name: web, pull_policy: always, pull_secret: hub}
    command: {entrypoint: [sh], args: [a], workdir: /app}
    user: "1000"
    resources: {cpu: 1, memory: 1Gi, pids: 99, cpu_weight: 50, gpus: 1, reserve: {cpu: 0.5, memory: 1Mi}}
    env: {A: b}
    files: [{target: /a, content: a, mode: "0600"}, {target: /b, secret: b}]
    network: {host_ports: [5432], aliases: [www], closed_to: [db]}
    scale:
      min: 0
      max: 3
      idle: 1m
      stop_after: 1h
      targets: {cpu: 50%, memory: 50%, rps: 9, concurrency: 4}
      monitors: {agents: [probe], paths: [/up]}
    depends: [{service: db, condition: healthy, timeout: 1m, on_timeout: warn}]
    health: {check: {type: http, url: "http://localhost/", expect_status: 204}, first_request: true}
    init:
      steps:
        - {id: tcp, uses: init.wait_tcp, with: {host: db, port: 5432}, retry: 1, timeout: 1m}
        - {id: http, uses: init.wait_http, with: {url: "http://db/", expect_status: 204}}
        - {id: run, uses: init.run, with: {command: [ls]}}
    update: {canary: {weight: 5%, hold: 1m, max_error_ratio: 0.1, max_p99_ratio: 2, min_requests: 5}, backup: true}
    stop: {signal: SIGINT}
    placement: {node_selector: {disk: ssd}, max_per_node: 2, nodes: [a], near: [db]}
    labels: {a: b}
    hostname: web.test
    extra_hosts: ["pg:db"]
    ulimits: {nofile: {soft: 10, hard: 20}}
    shm_size: 1Mi
    sysctls: {net.core.somaxconn: 99}
    init_process: true
    keep_files: true
    disposable: [/app/thumbnails]
    restart: on-failure
    errors: {on_panic: {max_restarts: 3}}
    like_docker: true
    no_new_privileges: true
    groups: [video]
    stdin: tty
    read_only: true
    capabilities: {add: [NET_ADMIN], drop: [CHOWN]}
    devices: [{path: /dev/fuse}]
    endpoints:
      - name: https
        protocol: https
        port: 80
        expose: public
        listen: 8443
        host: [a.test, www.a.test]
        canonical_host: a.test
        dns: auto
        hidden: /internal
        redirects: {/old: {to: /new, status: 302}}
        headers: {X-A: b}
        request_headers: {X-A: b}
        security_headers: true
        compress: true
        cache: {paths: {"/*": {for: 1m, public: true}}, stale: 1m, ignore_query: utm}
        add_prefix: /app
        respond: {/ads.txt: none}
        error_pages: {"404": gone}
        robots: noindex
        allow: 192.0.2.0/24
        deny: 192.0.2.1
        cors: {origins: "https://b.test", methods: PUT, headers: X-A, credentials: true, max_age: 1m}
        auth: {basic: logins, except: /open}
        tls: manual
        tls_secret: own
        tls_options:
          hsts: {max_age: 1d, include_subdomains: true}
          client_auth: required
          client_ca: |
            -----BEGIN CERTIFICATE-----
            MIIBLjCB4aADAgECAhRhzHQ/cwJdMl9jay5/67SzthKUmzAFBgMrZXAwDDEKMAgG
            A1UEAwwBYTAgFw0yNjEyMjkxMjA1MDJaGA8yMTI2MTIwNTEyMDUwMlowDDEKMAgG
            A1UEAwwBYTAqMAUGAytlcAMhAPL6n/82orUihjS0HTEFA/yj7CxX9tTcmuFDL2Ob
            p78To1MwUTAdBgNVHQ4EFgQUT5pIcUenW750KRylBwbJtMlcnZ8wHwYDVR0jBBgw
            FoAUT5pIcUenW750KRylBwbJtMlcnZ8wDwYDVR0TAQH/BAUwAwEB/zAFBgMrZXAD
            QQCbaCIMG/9IDeSyU79j3k/3XapOPWROOf8aGhVYU8VWSqwxHIgmTflbOuJKph2w
            wkDI58lQ3Lo5gKeJdjZwN3kB
            -----END CERTIFICATE-----
        lb: hash
        hash_on: ip
        upstream: tls
        upstream_tls: {ca: system, server_name: a.test}
        timeouts: {idle: 1m}
        limits: {max_body: 1Mi, max_head: 16Ki, max_connections: 9, rate: 10/s}
        access_log: json
        access_log_sample: 2
        trace_sample: 2
      - name: forward
        protocol: https
        port: 81
        expose: public
        host: b.test
        sticky: true
        buffering: false
        load_shedding: false
        http3: true
        auth: {forward: login.sso, path: /verify, copy: X-User, sign_in: /in, except: /open}
      - name: oidc
        protocol: https
        port: 82
        expose: public
        host: c.test
        auth: {oidc: google, users: "@a.test", except: /open}
      - {name: passthrough, protocol: https, port: 83, expose: public, host: d.test, tls: passthrough}
  db:
    image: {build: {context: ., file: Containerfile, target: db, args: {A: b}, secrets: {a: b}}}
    endpoints: [{name: tcp, protocol: tcp, port: 5432, expose: public, listen: 5432}]
    health: {check: {type: tcp, port: 5432}}
    privileged: true
    placement: {singleton: true}
    volumes:
      - {name: data, target: /data, size: 1Gi, per_replica: true}
      - {host: /srv, target: /srv, read_only: true, backup: false}
      - {tmpfs: true, target: /tmp, mode: "0700", owner: "1:1"}
      - {name: pages, source: ./www, image: "zlayer.local/full/files/www:1", subpath: a, shared: true, target: /www}
    backup: {schedule: daily, to: [nas], method: postgres, proof: {every: weekly, query: select 1}}
  postgres:
    image: {name: postgres}
    volumes: [{name: postgres, target: /var/lib/postgresql}]
    endpoints: [{name: sql, protocol: tcp, port: 5432}]
    backup: {continuous: {keep: 3d, every: 30s}}
    standby: {synchronous: true}
  copied:
    image: {name: web}
    volumes: [{name: copied, target: /data}]
    standby: {every: 1m}
  shared:
    image: {name: web}
    network: {share: db}
    scale: {mode: fixed, replicas: 1}
    health: {check: {type: command, command: [ls]}}
  agent: {image: {name: web}, network: {host: true}, scale: {mode: per_node}}
  manual: {image: {name: web}, scale: {mode: manual}, network: {internet: false}, health: {image_check: false}}
  folder:
    static: {folder: ., include: /.config, fallback: /index.html, immutable: /assets}
    endpoints: [{name: http, protocol: http}]
  site:
    image: {name: web}
    static: {path: /site}
    endpoints: [{name: http, protocol: http}]
  job: {rtype: job, image: {name: web}, job: {timeout: 1m, on_deploy: register}}
  cron: {rtype: cron, image: {name: web}, schedule: "@daily"}
